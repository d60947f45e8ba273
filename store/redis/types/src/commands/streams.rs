//! Commands that add, list and remove the entries of streams.

pub(super) mod claim;
pub(super) mod groups;
mod ids;
pub(super) mod info;
pub(super) mod read;

use bytes::Bytes;

use super::arguments::{Options, pairs, parse_integer, zero_as_unlimited};
use crate::collections::stream::{History, Id, Stream, StreamEntry};
use crate::context::Context;
use crate::failure::{Outcome, SYNTAX, ensure, error, syntax_error};
use crate::reply::Reply;
use crate::tree::Direction;

/// Approximate trimming removes multiples of this many entries, which fill one of Redis's nodes.
const NODE_ENTRIES: u64 = 100;

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<u64>,
}

#[derive(Clone, Copy)]
enum Threshold {
    Length(u64),
    Oldest(Id),
}

/// The id that `XADD` was given.
enum NewId {
    Any,
    Within { ms: u64 },
    Exact(Id),
}

impl Trim {
    /// Parses the arguments of an option. Returns whether it is one of trimming.
    fn parse(&mut self, name: &str, options: &mut Options<'_>) -> Outcome<bool> {
        match name {
            _ if options.0.is_empty() => return Ok(false),
            "maxlen" | "minid" => {
                ensure(
                    self.threshold.is_none(),
                    "syntax error, MAXLEN and MINID options at the same time are not compatible",
                )?;
                if matches!(options.0, [sign, _, ..] if sign == "~" || sign == "=") {
                    self.is_approximate = options.value()? == "~";
                }
                self.threshold = Some(match name {
                    "maxlen" => Threshold::Length(parse_unsigned(
                        options.value()?,
                        "The MAXLEN argument must be >= 0.",
                    )?),
                    _ => Threshold::Oldest(ids::parse_strict(options.value()?)?),
                });
            }
            "limit" => {
                self.limit = Some(parse_unsigned(
                    options.value()?,
                    "The LIMIT argument must be >= 0.",
                )?)
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn check(&self) -> Outcome<()> {
        ensure(
            self.limit <= Some(0) || self.threshold.is_some(),
            "syntax error, LIMIT cannot be used without specifying a trimming strategy",
        )?;
        ensure(
            self.limit.is_none() || self.is_approximate,
            "syntax error, LIMIT cannot be used without the special ~ option",
        )
    }

    /// Trims a stream, and returns the number of removed entries.
    fn apply(&self, cx: &mut Context<'_>, stream: &mut Stream) -> Outcome<u64> {
        let mut count = match self.threshold {
            None => 0,
            Some(Threshold::Length(len)) => stream.len().saturating_sub(len),
            Some(Threshold::Oldest(id)) => stream.positions(cx, id, id)?.start,
        };
        if self.is_approximate {
            count = count.min(self.limit.map_or(100 * NODE_ENTRIES, zero_as_unlimited));
            if count < stream.len() {
                count -= count % NODE_ENTRIES;
            }
        }
        stream.trim(cx, count)?;
        Ok(count)
    }
}

impl NewId {
    fn parse(word: &[u8]) -> Outcome<NewId> {
        Ok(match word.strip_suffix(b"-*") {
            _ if word == b"*" => NewId::Any,
            Some(ms) if !ms.contains(&b'-') => NewId::Within {
                ms: ids::parse_strict(ms)?.ms(),
            },
            _ => NewId::Exact(ids::parse_strict(word)?),
        })
    }

    fn resolve(self, cx: &Context<'_>, last: Id) -> Outcome<Id> {
        let next = last.next().ok_or_else(|| {
            error("The stream has exhausted the last possible ID, unable to add more items")
        })?;
        let id = match self {
            NewId::Any => next.max(Id::new(cx.now_ms() as u64, 0)),
            NewId::Within { ms } if ms == next.ms() => next,
            NewId::Within { ms } => Id::new(ms, 0),
            NewId::Exact(id) => id,
        };
        ensure(
            id > last,
            "The ID specified in XADD is equal or smaller than the target stream top item",
        )?;
        Ok(id)
    }
}

pub(super) fn xadd(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut options, mut trim) = (Options(&words[2..]), Trim::default());
    let (mut id, mut creates) = (NewId::Any, true);
    while let Some((word, name)) = options.0.first().zip(options.name()) {
        if name == "nomkstream" {
            creates = false;
        } else if !trim.parse(&name, &mut options)? {
            id = NewId::parse(word)?;
            break;
        }
    }
    trim.check()?;
    pairs(words, words.len() - options.0.len())?;
    ensure(
        !matches!(id, NewId::Exact(Id::MIN)),
        "The ID specified in XADD must be greater than 0-0",
    )?;
    let mut stream = Stream::open(cx, &words[1])?;
    if !creates && !cx.exists(stream.0.key)? {
        return Ok(Reply::Null);
    }
    let id = id.resolve(cx, stream.history().last_id)?;
    stream.append(cx, id, options.0)?;
    if trim.apply(cx, &mut stream)? > 0 {
        cx.state.name_events(stream.0.key, "xadd xtrim");
    }
    stream.save(cx)?;
    Ok(Reply::text(id))
}

pub(super) fn xtrim(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut options, mut trim) = (Options(&words[2..]), Trim::default());
    while let Some(name) = options.name() {
        ensure(trim.parse(&name, &mut options)?, SYNTAX)?;
    }
    ensure(
        trim.threshold.is_some() || trim.limit > Some(0),
        "syntax error, XTRIM must be called with a trimming strategy",
    )?;
    trim.check()?;
    let mut stream = Stream::open(cx, &words[1])?;
    let count = trim.apply(cx, &mut stream)?;
    stream.save(cx)?;
    Ok(Reply::count(count))
}

pub(super) fn xdel(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let mut removed = 0;
    if let Some(mut stream) = Stream::open_existing(cx, &words[1])? {
        for word in &words[2..] {
            removed += u64::from(stream.remove(cx, ids::parse_strict(word)?)?);
        }
        stream.save(cx)?;
    }
    Ok(Reply::count(removed))
}

pub(super) fn xlen(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Ok(Reply::count(Stream::open(cx, &words[1])?.len()))
}

pub(super) fn range(cx: &mut Context<'_>, words: &[Bytes], direction: Direction) -> Outcome {
    let (first, last) = if direction == Direction::Forward {
        (2, 3)
    } else {
        (3, 2)
    };
    let (first, last) = (
        ids::parse_start(&words[first])?,
        ids::parse_end(&words[last])?,
    );
    let (mut options, mut count) = (Options(&words[4..]), u64::MAX);
    while let Some(name) = options.name() {
        ensure(name == "count", SYNTAX)?;
        count = parse_integer(options.value()?)?.max(0) as u64;
    }
    match Stream::open_existing(cx, &words[1])? {
        None => Ok(Reply::EMPTY),
        Some(_) if count == 0 => Ok(Reply::NullArray),
        Some(stream) => {
            let range = direction.window(stream.positions(cx, first, last)?, 0, count);
            stream.range(cx, range, direction).map(entries_reply)
        }
    }
}

pub(super) fn xsetid(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let last_id = ids::parse_strict(&words[2])?;
    let (mut options, mut added, mut deleted) = (Options(&words[3..]), None, Id::MIN);
    while let Some(name) = options.name() {
        match &*name {
            "entriesadded" => {
                added = Some(parse_unsigned(
                    options.value()?,
                    "entries_added must be positive",
                )?)
            }
            "maxdeletedid" => deleted = ids::parse_strict(options.value()?)?,
            _ => return Err(syntax_error()),
        }
        ensure(
            last_id >= deleted,
            "The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
        )?;
    }
    let mut stream = Stream::open_existing(cx, &words[1])?.ok_or_else(|| error("no such key"))?;
    let old = stream.history();

    ensure(
        last_id >= stream.end_id(cx, Direction::Backward)?,
        "The ID specified in XSETID is smaller than the target stream top item",
    )?;
    ensure(
        added.is_none_or(|added| added >= stream.len()),
        "The entries_added specified in XSETID is smaller than the target stream length",
    )?;
    let deleted_id_max = if deleted == Id::MIN {
        old.deleted_id_max
    } else {
        deleted
    };
    stream.set_history(History {
        last_id,
        added: added.unwrap_or(old.added),
        deleted_id_max,
    });
    stream.save(cx)?;
    Ok(Reply::OK)
}

/// Parses an integer, and fails with `negative` if it is.
fn parse_unsigned(word: &[u8], negative: &str) -> Outcome<u64> {
    u64::try_from(parse_integer(word)?).map_err(|_| error(negative))
}

/// Replies with an entry, which has no fields if it was deleted.
fn entry_reply(id: Id, fields: Option<Vec<Bytes>>) -> Reply {
    Reply::pair(
        Reply::text(id),
        fields.map_or(Reply::NullArray, Reply::strings),
    )
}

fn entries_reply(entries: Vec<StreamEntry>) -> Reply {
    Reply::Array(
        entries
            .into_iter()
            .map(|(id, fields)| entry_reply(id, Some(fields)))
            .collect(),
    )
}
