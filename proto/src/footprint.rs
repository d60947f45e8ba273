//! Measures the memory that decoding a request will allocate, before it is decoded.
//!
//! An entry of a list may have two bytes on the wire and hundreds in memory, so a limit on the size of
//! messages bounds nothing. Every server therefore walks a request's encoding along its [`Shape`], without
//! allocating. It refuses a request above [`FOOTPRINT_BYTES_MAX`], and charges a unary one to the process's
//! [`Budget`] until it is answered. A stream is not charged, because it holds one message at a time and a
//! refusal would fail all its calls. Small messages cannot take much, and skip the walk.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

use crate::shape::{Field, Kind, Shape, Shaped};

/// Maximum footprint of a request in bytes. It has room for 200,000 keys or pairs.
pub const FOOTPRINT_BYTES_MAX: usize = 32 << 20;

/// Maximum length of a text in a request, in bytes. Methods copy texts freely, into errors and logs for example.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The size up to which a unary request is not measured, in bytes.
pub(crate) const UNMEASURED_BYTES_MAX: usize = 1 << 10;

/// The same for a message of a stream, which usually holds many small calls.
const UNMEASURED_STREAM_BYTES_MAX: usize = 32 << 10;

/// The least that an entry of a list counts, unless it is a number. Methods make records of their own for it.
const ENTRY_BYTES_MIN: usize = 128;

/// A list doubles when it is full, so its entries may take this multiple of their size.
const GROWTH_FACTOR: usize = 2;

/// The memory that a request takes beyond its size on the wire, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Footprint {
    /// The size of the message if it was compressed, and otherwise 0. This memory is in use already.
    pub decompressed_bytes: usize,
    /// The memory that decoding will allocate.
    pub decoded_bytes: usize,
}

/// The memory of a request, which is returned when this is dropped.
pub type Charge = Box<dyn Send>;

/// The answer to a request for which there is no memory at present.
#[derive(Clone, Debug)]
pub enum Busy {
    /// An encoded response message.
    Response(Bytes),
    /// The status `UNAVAILABLE`, for a response that has no field for the error.
    Status,
}

/// The future of a [`Budget`]'s decision.
pub type ChargeFuture = Pin<Box<dyn Future<Output = Result<Charge, Busy>> + Send>>;

/// An extension of a request, which grants the memory for decoding it.
#[derive(Clone)]
pub struct Budget(pub Arc<dyn Fn(Footprint) -> ChargeFuture + Send + Sync>);

/// The reason why a request is not decoded.
enum Refusal {
    Malformed(String),
    /// The limit was reached in the field of this name.
    TooLarge(&'static str),
    /// The field of this name exceeds [`TEXT_BYTES_MAX`].
    TextTooLong(&'static str),
}

/// The codec of a server's streaming calls. It sends `A` and receives `M`.
pub(crate) struct StreamCodec<A, M>(PhantomData<fn(A) -> M>);

impl Busy {
    /// Returns the status for [`Busy::Status`].
    pub fn status() -> Status {
        Status::unavailable("the process is short of memory for large requests; try again")
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Budget")
    }
}

impl From<DecodeError> for Refusal {
    fn from(error: DecodeError) -> Refusal {
        Refusal::Malformed(error.to_string())
    }
}

impl<A, M> Default for StreamCodec<A, M> {
    fn default() -> Self {
        StreamCodec(PhantomData)
    }
}

impl<A, M> Codec for StreamCodec<A, M>
where
    A: Message + 'static,
    M: Message + Default + Shaped + 'static,
{
    type Encode = A;
    type Decode = M;
    type Encoder = ProstEncoder<A>;
    type Decoder = Self;

    fn encoder(&mut self) -> ProstEncoder<A> {
        ProstEncoder::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<A, M: Message + Default + Shaped> Decoder for StreamCodec<A, M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        let decoded = if buffer.remaining() > UNMEASURED_STREAM_BYTES_MAX {
            let message = buffer.copy_to_bytes(buffer.remaining());
            measure(M::SHAPE, &message)?;
            M::decode(message)
        } else {
            M::decode(buffer)
        };
        decoded
            .map(Some)
            .map_err(|error| Status::internal(error.to_string()))
    }
}

/// Returns the bytes that decoding a message will allocate.
///
/// # Errors
/// `INVALID_ARGUMENT` above [`FOOTPRINT_BYTES_MAX`] or for a huge text, and `INTERNAL` for a malformed message.
/// The latter must not be decoded either, because the decoder may notice the fault only after it has allocated.
pub fn measure(shape: &Shape, message: &[u8]) -> Result<usize, Status> {
    let mut total = 0;
    match add_message(shape, message, &mut total) {
        Ok(()) => Ok(total),
        Err(Refusal::Malformed(problem)) => Err(Status::internal(problem)),
        Err(Refusal::TooLarge(field)) => Err(Status::invalid_argument(format!(
            "the request has too many entries: with `{field}` they take more than {} MiB of memory; \
             send it in parts",
            FOOTPRINT_BYTES_MAX >> 20
        ))),
        Err(Refusal::TextTooLong(field)) => Err(Status::invalid_argument(format!(
            "the request's `{field}` has more than {TEXT_BYTES_MAX} bytes"
        ))),
    }
}

fn add_message(shape: &Shape, mut rest: &[u8], total: &mut usize) -> Result<(), Refusal> {
    while !rest.is_empty() {
        let (number, wire_type) = decode_key(&mut rest)?;
        let Some(field) = shape.field(number) else {
            skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
            continue;
        };
        if wire_type == WireType::LengthDelimited {
            let len = usize::try_from(decode_varint(&mut rest)?).unwrap_or(usize::MAX);
            let Some(contents) = rest.split_off(..len) else {
                let problem = format!("the field `{}` is longer than its message", field.name);
                return Err(Refusal::Malformed(problem));
            };
            if matches!(field.kind, Kind::String) && len > TEXT_BYTES_MAX {
                return Err(Refusal::TextTooLong(field.name));
            }
            *total += delimited_bytes(field, contents);
            if let Kind::Message(inner) = field.kind {
                add_message(inner, contents, total)?;
            }
        } else {
            skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
            *total += numbers_bytes(usize::from(field.is_repeated));
        }
        if *total > FOOTPRINT_BYTES_MAX {
            return Err(Refusal::TooLarge(field.name));
        }
    }
    Ok(())
}

/// Returns the memory for one occurrence of a field with a length, without the fields inside it.
fn delimited_bytes(field: &Field, contents: &[u8]) -> usize {
    let entry = |bytes: usize| (GROWTH_FACTOR * bytes).max(ENTRY_BYTES_MIN);
    match (field.kind, field.is_repeated) {
        // The last byte of a varint has no high bit.
        (Kind::Varint, _) => numbers_bytes(contents.iter().filter(|it| **it < 0x80).count()),
        (Kind::Fixed(width), _) => numbers_bytes(contents.len() / width),
        (Kind::Bytes, false) => 0,
        (Kind::Bytes, true) => entry(size_of::<Bytes>()),
        (Kind::String, false) => contents.len(),
        (Kind::String, true) => entry(size_of::<String>()) + contents.len(),
        // It may be boxed.
        (Kind::Message(shape), false) => shape.bytes,
        (Kind::Message(shape), true) => entry(shape.bytes),
    }
}

fn numbers_bytes(count: usize) -> usize {
    count * GROWTH_FACTOR * size_of::<u64>()
}
