//! The encoding of requests and responses. Receipts store responses in it.
//!
//! A message starts with a format byte. Integers are LEB128, and byte strings and lists start with their
//! length. A struct is its fields in the order listed here, and an enum is a tag and then its fields.
//!
//! Stamps travel beside a message, where release 0.1.5 ignores them. They are one list for each unit.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tinykv_command::effects::{CallId, Check, Generation, PageChange, PageId};
use tinykv_command::locking::{Owner, Serial};
use tinykv_command::stamp::{Stamp, Tree};
use tinykv_command::value::{Digest, PlacementTime};
use tinykv_keys::Database;

use super::{Call, Checked, Fetch, Request, Response, Wait, Waiter, WaiterId};
use crate::reply::Protocol;
use crate::script::ScriptId;
use crate::time::Times;
use crate::unit::{
    Blocked, Channel, Ending, Grants, Message, Recipients, Search, Unit, UnitResult,
};
use crate::varint;

const FORMAT: u8 = 1;

/// Maximum memory of a decoded message's lists. An item can take far more memory than input.
const LIST_BYTES_MAX: usize = 128 << 20;

/// The error of a message that cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the message is damaged, too large or from a newer release")]
pub struct Malformed;

impl Call {
    /// Encodes the call as a [`Request`].
    pub fn encode(&self) -> Bytes {
        let words = self.units.iter().flat_map(|unit| &unit.commands).flatten();
        let mut out = BytesMut::with_capacity(
            words.fold(self.home.len() + 64, |len, word| len + word.len() + 4),
        );
        out.put_u8(FORMAT);
        put_tagged(&mut out, 0, self);
        out.freeze()
    }

    /// Encodes the [stamps](Unit::stamps) of the units.
    pub fn encode_stamps(&self) -> Bytes {
        encode_stamps(self.units.iter().map(|unit| &unit.stamps))
    }

    /// Gives the units their encoded stamps, which may take `bytes_max` of memory.
    pub fn add_stamps(&mut self, encoded: &Bytes, bytes_max: usize) -> Result<(), Malformed> {
        let stamps = self.units.iter_mut().map(|unit| &mut unit.stamps);
        decode_stamps(encoded, bytes_max, stamps)
    }
}

impl UnitResult {
    /// Encodes the [stamps](UnitResult::stamps) of a call's results.
    pub fn encode_stamps(results: &[UnitResult]) -> Bytes {
        encode_stamps(results.iter().map(|result| &result.stamps))
    }
}

impl Request {
    /// Encodes the request.
    pub fn encode(&self) -> Bytes {
        match self {
            Request::Call(call) => call.encode(),
            Request::Wait(wait) => encode(|out| put_tagged(out, 1, wait)),
            Request::Fetch(fetch) => encode(|out| put_tagged(out, 2, fetch)),
            Request::CheckMissing(nonce, keys) => encode(|out| {
                put_tagged(out, 8, nonce);
                keys.put(out);
            }),
            Request::ReadRecording(token) => encode(|out| put_tagged(out, 9, token)),
            Request::FindLocks(owner, from) => encode(|out| {
                put_tagged(out, 10, owner);
                from.put(out);
            }),
        }
    }

    /// Returns whether an encoded request is a [`Request::Wait`].
    pub fn is_wait(encoded: &[u8]) -> bool {
        encoded.starts_with(&[FORMAT, 1])
    }

    /// Decodes a request whose lists take at most `bytes_max` of memory. Its byte strings share the input's
    /// allocation.
    pub fn decode(encoded: &Bytes, bytes_max: usize) -> Result<Request, Malformed> {
        decode(encoded, bytes_max, |input| match input.byte()? {
            0 => input.get().map(Request::Call),
            1 => input.get().map(Request::Wait),
            2 => input.get().map(Request::Fetch),
            8 => Some(Request::CheckMissing(input.get()?, input.get()?)),
            9 => input.get().map(Request::ReadRecording),
            10 => Some(Request::FindLocks(input.get()?, input.get()?)),
            _ => None,
        })
    }
}

impl Response {
    /// Encodes the response.
    pub fn encode(&self) -> Bytes {
        encode(|out| match self {
            Response::Ran(results) => {
                // A buffer that doubles would take three times the size of a large reply.
                let replies = results.iter().flat_map(|it| &it.replies);
                out.reserve(replies.map(|it| it.len() + 16).sum());
                put_tagged(out, 0, results);
            }
            Response::NeedsScript(id) => put_tagged(out, 1, id),
            Response::NeedsListing(search) => put_tagged(out, 2, search),
            Response::NeedsRecipients(channels) => put_tagged(out, 13, channels),
            Response::Moved(home) => put_tagged(out, 3, home),
            Response::WrongDeadline(time) => put_tagged(out, 4, time),
            Response::ResultsLost => out.put_u8(5),
            Response::Running => out.put_u8(8),
            Response::Overloaded => out.put_u8(9),
            Response::TooLongForStream => out.put_u8(14),
            Response::Checked(checked) => put_tagged(out, 10, checked),
            Response::Written(hashes) => put_tagged(out, 11, hashes),
            Response::Locks(keys, next) => {
                put_tagged(out, 12, keys);
                next.put(out);
            }
            Response::Woken(has_changed) => put_tagged(out, 6, has_changed),
            Response::Pages { pages, next } => {
                put_tagged(out, 7, pages);
                next.put(out);
            }
        })
    }

    /// Like [`Response::decode`], with the output of [`UnitResult::encode_stamps`].
    pub fn decode_with_stamps(encoded: &Bytes, stamps: &Bytes) -> Result<Response, Malformed> {
        let mut response = Response::decode(encoded)?;
        if let Response::Ran(results) = &mut response {
            let lists = results.iter_mut().map(|result| &mut result.stamps);
            decode_stamps(stamps, LIST_BYTES_MAX, lists)?;
        }
        Ok(response)
    }

    /// Decodes a response. Its byte strings share the input's allocation.
    pub fn decode(encoded: &Bytes) -> Result<Response, Malformed> {
        decode(encoded, LIST_BYTES_MAX, |input| match input.byte()? {
            0 => input.get().map(Response::Ran),
            1 => input.get().map(Response::NeedsScript),
            2 => input.get().map(Response::NeedsListing),
            13 => input.get().map(Response::NeedsRecipients),
            3 => input.get().map(Response::Moved),
            4 => input.get().map(Response::WrongDeadline),
            5 => Some(Response::ResultsLost),
            8 => Some(Response::Running),
            9 => Some(Response::Overloaded),
            14 => Some(Response::TooLongForStream),
            10 => input.get().map(Response::Checked),
            11 => input.get().map(Response::Written),
            12 => Some(Response::Locks(input.get()?, input.get()?)),
            6 => input.get().map(Response::Woken),
            7 => input
                .get()
                .map(|(pages, next)| Response::Pages { pages, next }),
            _ => None,
        })
    }
}

fn encode(put: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::with_capacity(128);
    out.put_u8(FORMAT);
    put(&mut out);
    out.freeze()
}

fn decode<T>(
    encoded: &Bytes,
    bytes_max: usize,
    get: impl FnOnce(&mut Input) -> Option<T>,
) -> Result<T, Malformed> {
    let mut input = Input {
        rest: encoded.clone(),
        bytes_left: bytes_max.min(LIST_BYTES_MAX),
    };
    input.byte().filter(|it| *it == FORMAT).ok_or(Malformed)?;
    get(&mut input)
        .filter(|_| input.rest.is_empty())
        .ok_or(Malformed)
}

/// Encodes one list for each unit, or nothing if all are empty.
fn encode_stamps<'a, T: Wire + 'a>(lists: impl Iterator<Item = &'a Vec<T>> + Clone) -> Bytes {
    if lists.clone().all(Vec::is_empty) {
        return Bytes::new();
    }
    encode(|out| lists.for_each(|list| list.put(out)))
}

fn decode_stamps<'a, T: Wire + 'a>(
    encoded: &Bytes,
    bytes_max: usize,
    mut lists: impl Iterator<Item = &'a mut Vec<T>>,
) -> Result<(), Malformed> {
    if encoded.is_empty() {
        return Ok(());
    }
    decode(encoded, bytes_max, |input| {
        lists.try_for_each(|list| input.get().map(|decoded| *list = decoded))
    })
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn put_tagged(out: &mut BytesMut, tag: u8, value: &impl Wire) {
    out.put_u8(tag);
    value.put(out);
}

struct Input {
    rest: Bytes,
    /// The memory that further lists may take.
    bytes_left: usize,
}

impl Input {
    fn get<T: Wire>(&mut self) -> Option<T> {
        T::get(self)
    }

    fn get_or_default<T: Wire + Default>(&mut self) -> Option<T> {
        if self.rest.is_empty() {
            Some(T::default())
        } else {
            self.get()
        }
    }

    fn byte(&mut self) -> Option<u8> {
        self.rest.try_get_u8().ok()
    }

    /// Reads a length that the remaining input can hold.
    fn len(&mut self) -> Option<usize> {
        let len = usize::try_from(self.get::<u64>()?).ok()?;
        (len <= self.rest.len()).then_some(len)
    }
}

trait Wire: Sized {
    fn put(&self, out: &mut BytesMut);
    fn get(input: &mut Input) -> Option<Self>;
}

impl Wire for u64 {
    fn put(&self, out: &mut BytesMut) {
        varint::put(out, *self);
    }

    fn get(input: &mut Input) -> Option<u64> {
        let mut rest = &input.rest[..];
        let number = varint::take(&mut rest)?;
        input.rest.advance(input.rest.len() - rest.len());
        Some(number)
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut BytesMut) {
        (self.len() as u64).put(out);
        out.put_slice(self);
    }

    fn get(input: &mut Input) -> Option<Bytes> {
        let len = input.len()?;
        Some(input.rest.split_to(len))
    }
}

impl<const N: usize> Wire for [u8; N] {
    fn put(&self, out: &mut BytesMut) {
        out.put_slice(self);
    }

    fn get(input: &mut Input) -> Option<[u8; N]> {
        let mut array = [0; N];
        input.rest.try_copy_to_slice(&mut array).ok()?;
        Some(array)
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut BytesMut) {
        (self.len() as u64).put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn get(input: &mut Input) -> Option<Vec<T>> {
        let len = input.len()?;
        input.bytes_left = input
            .bytes_left
            .checked_sub(len.checked_mul(size_of::<T>())?)?;
        let mut items = Vec::with_capacity(len);
        for _ in 0..len {
            items.push(input.get()?);
        }
        Some(items)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut BytesMut) {
        match self {
            None => out.put_u8(0),
            Some(value) => put_tagged(out, 1, value),
        }
    }

    fn get(input: &mut Input) -> Option<Option<T>> {
        if input.get()? {
            input.get().map(Some)
        } else {
            Some(None)
        }
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
        self.1.put(out);
    }

    fn get(input: &mut Input) -> Option<(A, B)> {
        Some((input.get()?, input.get()?))
    }
}

impl Wire for Ending {
    fn put(&self, out: &mut BytesMut) {
        match self {
            Ending::Done => out.put_u8(0),
            Ending::WatchFailed => out.put_u8(1),
            Ending::Blocked(blocked) => put_tagged(out, 2, blocked),
            Ending::Failed(error) => put_tagged(out, 3, error),
        }
    }

    fn get(input: &mut Input) -> Option<Ending> {
        match input.byte()? {
            0 => Some(Ending::Done),
            1 => Some(Ending::WatchFailed),
            2 => input.get().map(Ending::Blocked),
            3 => input.get().map(Ending::Failed),
            _ => None,
        }
    }
}

/// Encodes each type as another one, given the conversions in both directions.
macro_rules! converted {
    ($($name:ident as $other:ty: |$it:ident| $to:expr, $from:expr;)*) => {$(
        impl Wire for $name {
            fn put(&self, out: &mut BytesMut) {
                let $it = self;
                <$other as Wire>::put(&$to, out);
            }

            fn get(input: &mut Input) -> Option<$name> {
                let $it: $other = input.get()?;
                $from
            }
        }
    )*};
}

converted! {
    bool as [u8; 1]: |it| [u8::from(*it)], (it[0] < 2).then_some(it[0] == 1);
    String as Bytes: |it| it.clone().into(), String::from_utf8(it.into()).ok();
    Database as [u8; 1]: |it| [it.number()], Database::new(it[0].into());
    Protocol as bool: |it| *it == Protocol::Resp3, Some(if it { Protocol::Resp3 } else { Protocol::Resp2 });
    Digest as [u8; 16]: |it| it.0.to_le_bytes(), Some(Digest(u128::from_le_bytes(it)));
    ScriptId as [u8; 20]: |it| it.0, Some(ScriptId(it));
    PlacementTime as u64: |it| it.0, Some(PlacementTime(it));
    WaiterId as u64: |it| it.0, Some(WaiterId(it));
    Serial as u64: |it| it.0, Some(Serial(it));
    Generation as u64: |it| it.0, Some(Generation(it));
}

/// Encodes each struct as its fields, so that one list serves both directions.
///
/// The fields after a semicolon end the message. They are left out if all have their default.
macro_rules! structs {
    ($($name:ident { $($field:ident),* $(; $($later:ident),*)? } $(..$rest:expr;)?)*) => {$(
        impl Wire for $name {
            fn put(&self, out: &mut BytesMut) {
                $(self.$field.put(out);)*
                $(if $(!is_default(&self.$later))||* {
                    $(self.$later.put(out);)*
                })?
            }

            fn get(input: &mut Input) -> Option<$name> {
                Some($name { $($field: input.get()?,)* $($($later: input.get_or_default()?,)*)? $(..$rest)? })
            }
        }
    )*};
}

structs! {
    Call { id, home, is_repeated, may_move, spans_regions, grants, scripts, units; recipients, waiter, has_yielded } ..Call::default();
    Recipients { counts, may_ask }
    Channel { name, is_sharded }
    CallId { deadline, nonce }
    Grants { user, readable, writable }
    Unit { commands, is_transaction, database, protocol, watched, observed, listings, times } ..Unit::default();
    Check { key, digest }
    Stamp { tree, sequence, valid_until }
    Tree { store, start }
    Search { database, pattern }
    Times { placement, wall_ms }
    UnitResult { replies, ending, messages, observed } ..UnitResult::default();
    Blocked { keys, is_exclusive, timeout_ms, retry }
    Message { channel, payload, is_sharded }
    Wait { keys, is_exclusive, since; waiter }
    Waiter { id, left_ms }
    Fetch { key, pages, ahead_from, ahead_bytes }
    Checked { count, present, token }
    Owner { primary, serial }
    PageId { generation, number }
    PageChange { id, contents }
}
