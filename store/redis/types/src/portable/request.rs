//! The internal commands that dump, compare and load chunks, with their answers.
//!
//! Each has the words `name key wall_ms argument…`; a long argument takes several. The reply is a bulk
//! string of three varints, the first of which selects the [`Answer`], and then possibly a chunk.

use bytes::{Bytes, BytesMut};
use tinykv_command::value::PlacementTime;
use tinykv_keys::{Database, VALUE_BYTES_MAX};

use super::draft::DraftId;
use super::dump::Collector;
use super::load::{self, OnConflict};
use super::{CHUNK_ELEMENTS, Chunk, Element};
use crate::context::Context;
use crate::failure::{Outcome, error, syntax_error};
use crate::reply::{Protocol, Reply};
use crate::time::Times;
use crate::unit::{Ending, Unit, UnitResult};
use crate::varint;

/// The [size](Element::size) at which a dump ends. A smaller collection is dumped atomically.
const DUMP_BYTES: usize = 16 << 20;

/// The name of the command of [`Request::Build`].
pub(super) const BUILD: &str = "chunk.build";

/// An operation on one key. Chunks are encoded, and no larger than [`Chunk::split`] leaves them.
#[derive(Clone, Debug)]
pub enum Request {
    /// Returns about 16 MiB of elements as one chunk.
    Dump {
        /// The chunk's offset.
        offset: u64,
    },
    /// Checks whether the key has the chunk's type, its expiry and its live elements.
    Compare(Bytes),
    /// Writes a chunk. The first replaces the key, and a later one fails if the collection has shrunk.
    /// Loading may start again from any earlier chunk.
    Load(Bytes),
    /// Like `Load`, but replaces neither a key nor an element.
    Add(Bytes),
    /// Adds a chunk, which may be [joined](Chunk::has_room), to a draft. It must be the first unit of its call.
    /// After the last chunk, its [tail](Chunk::tail) is sent until the answer is not `Building`. Building may
    /// start again from any earlier chunk.
    Build {
        /// The draft, or `None` to begin one.
        draft: Option<DraftId>,
        /// The treatment of a value that the key has before the draft is complete.
        existing: OnConflict,
        /// The chunk.
        chunk: Bytes,
    },
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The key to dump or compare does not exist.
    Absent,
    /// The key to dump is a string, the key to compare differs, or the key to add exists.
    Different,
    /// The chunk is written, or its key has expired.
    Loaded,
    /// The collection contains the chunk.
    Contained {
        /// The number of the collection's live elements.
        len: u64,
        /// The time at which they were counted.
        at: PlacementTime,
    },
    /// The dump.
    Chunk(Chunk),
    /// The draft has the chunk, and is not complete.
    Building(DraftId),
}

impl Request {
    /// Returns the unit for a raw key. With `wall_ms`, the expiries of chunks refer to a wall clock that
    /// shows this time now, and otherwise to placement time.
    pub fn unit(self, raw_key: &Bytes, wall_ms: Option<u64>) -> Unit {
        let number = |number| Bytes::from(varint::join(&[number], &[]));
        let mut options = None;
        let (name, argument) = match self {
            Request::Dump { offset } => ("chunk.dump", number(offset)),
            Request::Compare(chunk) => ("chunk.compare", chunk),
            Request::Load(chunk) => ("chunk.load", chunk),
            Request::Add(chunk) => ("chunk.add", chunk),
            Request::Build {
                draft,
                existing,
                chunk,
            } => {
                let keeps = u64::from(existing == OnConflict::Keep);
                options = Some(varint::join(&[draft.map_or(0, |it| it.0), keeps], &[]));
                (BUILD, chunk)
            }
        };
        let (database, key) = Database::of(raw_key).unwrap_or((Database::default(), raw_key));
        let mut words = vec![
            name.into(),
            raw_key.slice_ref(key),
            number(wall_ms.unwrap_or(0)),
        ];
        words.extend(options.map(Bytes::from));
        words.extend(
            argument
                .chunks(VALUE_BYTES_MAX)
                .map(|it| argument.slice_ref(it)),
        );
        Unit {
            commands: vec![words],
            database,
            ..Unit::default()
        }
    }
}

impl Answer {
    /// Decodes the result of a request's unit.
    ///
    /// # Errors
    /// Returns the message of the command or the unit, if it failed.
    pub fn from_result(result: &UnitResult) -> Result<Answer, String> {
        let reply = result.replies.first().cloned().unwrap_or_default();
        let message = match (&result.ending, reply.strip_prefix(b"-")) {
            (Ending::Failed(message), _) => message.into(),
            (_, Some(message)) => String::from_utf8_lossy(message),
            _ => {
                return Answer::decode(&reply)
                    .ok_or_else(|| "the store's answer is malformed".to_owned());
            }
        };
        Err(message.trim_start_matches("ERR ").trim_end().to_owned())
    }

    fn decode(reply: &Bytes) -> Option<Answer> {
        let mut body = reply
            .splitn(2, |byte| *byte == b'\n')
            .nth(1)?
            .strip_suffix(b"\r\n")?;
        Some(match varint::take_array::<3>(&mut body)? {
            [0, ..] => Answer::Absent,
            [1, ..] => Answer::Different,
            [2, ..] => Answer::Loaded,
            [3, len, at] => Answer::Contained {
                len,
                at: PlacementTime(at),
            },
            [5, draft, _] => Answer::Building(DraftId(draft)),
            _ => Answer::Chunk(Chunk::decode(&reply.slice_ref(body))?),
        })
    }

    /// Returns the result of a unit with this answer.
    pub fn into_result(self) -> UnitResult {
        let mut out = BytesMut::new();
        self.into_reply().encode(Protocol::default(), &mut out);
        UnitResult {
            replies: vec![out.freeze()],
            ..UnitResult::default()
        }
    }

    fn into_reply(self) -> Reply {
        Reply::Bulk(Bytes::from(match self {
            Answer::Absent => vec![0, 0, 0],
            Answer::Different => vec![1, 0, 0],
            Answer::Loaded => vec![2, 0, 0],
            Answer::Contained { len, at } => varint::join(&[3, len, at.0], &[]),
            Answer::Chunk(chunk) => varint::join(&[4, 0, 0], &chunk.encode()),
            Answer::Building(draft) => varint::join(&[5, draft.0, 0], &[]),
        }))
    }
}

pub(crate) fn dump(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let key = cx.key(&words[1])?;
    let answer = match cx.kind(key)? {
        Some(kind) => {
            let (tree, times) = (cx.tree(&words[1], kind)?, parse_times(cx, words)?);
            let mut chunk = Collector::new(parse_number(&words[3])?, usize::MAX, DUMP_BYTES)
                .collect(cx, tree)?;
            convert_expiries(&mut chunk, &|time| PlacementTime(times.to_unix_ms(time)));
            Answer::Chunk(chunk)
        }
        None if cx.exists(key)? => Answer::Different,
        None => Answer::Absent,
    };
    Ok(answer.into_reply())
}

pub(crate) fn compare(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let chunk = parse_chunk(cx, words)?;
    load::compare(cx, &words[1], &chunk).map(Answer::into_reply)
}

pub(crate) fn add(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let chunk = parse_chunk(cx, words)?;
    load::load(cx, &words[1], &chunk, OnConflict::Keep).map(Answer::into_reply)
}

pub(crate) fn load(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let chunk = parse_chunk(cx, words)?;
    load::load(cx, &words[1], &chunk, OnConflict::Replace).map(Answer::into_reply)
}

/// Refuses the command inside a workspace, because a leader runs it as a [step](super::draft::Step).
pub(crate) fn build(_: &mut Context<'_>, _: &[Bytes]) -> Outcome {
    Err(error("a draft's request must be alone in its call"))
}

fn parse_chunk(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome<Chunk> {
    cx.meter
        .charge_for_command(words[3..].iter().map(Bytes::len).sum())?;
    let mut chunk = Chunk::decode_within(&words[3..].concat().into(), CHUNK_ELEMENTS)
        .ok_or_else(|| error("the chunk is malformed or too long"))?;
    let times = parse_times(cx, words)?;
    convert_expiries(&mut chunk, &|time| times.to_placement(time.0));
    Ok(chunk)
}

pub(super) fn parse_times(cx: &Context<'_>, words: &[Bytes]) -> Outcome<Times> {
    Ok(match parse_number(&words[2])? {
        0 => Times::default(),
        wall_ms => Times::new(cx.now(), wall_ms),
    })
}

fn parse_number(mut word: &[u8]) -> Outcome<u64> {
    varint::take(&mut word).ok_or_else(syntax_error)
}

/// Applies `convert` to the expiry of a chunk's key and to those of its fields.
pub fn convert_expiries(chunk: &mut Chunk, convert: &dyn Fn(PlacementTime) -> PlacementTime) {
    chunk.expires_at = chunk.expires_at.map(convert);
    for element in &mut chunk.elements {
        if let Element::Field { expires_at, .. } = element {
            *expires_at = expires_at.map(convert);
        }
    }
}
