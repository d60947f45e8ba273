//! `XREAD` and `XREADGROUP`.

use std::ops::Range;

use bytes::Bytes;

use super::info::Progress;
use super::{entries_reply, entry_reply, groups, ids};
use crate::collections::stream::groups::Group;
use crate::collections::stream::{Id, Stream, StreamEntry};
use crate::commands::arguments::{
    Options, excerpt, keyword, parse_integer, parse_integer_or, zero_as_unlimited,
};
use crate::commands::blocking;
use crate::context::Context;
use crate::failure::{Outcome, ensure, error, syntax_error};
use crate::reply::{Protocol, Reply};
use crate::tree::Direction;

/// The arguments of a read.
#[derive(Default)]
struct Read<'a> {
    count: u64,
    timeout_ms: Option<u64>,
    /// The names of the group and the consumer.
    reader: Option<(&'a Bytes, &'a Bytes)>,
    skips_pending: bool,
    keys: &'a [Bytes],
    ids: &'a [Bytes],
}

/// Returns the indexes of a read's keys.
pub(crate) fn key_positions(words: &[Bytes]) -> Range<usize> {
    let streams = option_positions(words).find(|at| keyword(&words[*at]) == "streams");
    streams.map_or(0..0, |at| at + 1..at + 1 + (words.len() - at - 1) / 2)
}

/// Returns the group that a command reads for, if it is `XREADGROUP`.
pub fn consumer_group(words: &[Bytes]) -> Option<&Bytes> {
    words
        .first()
        .filter(|it| it.eq_ignore_ascii_case(b"xreadgroup"))?;
    let groups = option_positions(words).filter(|at| keyword(&words[*at]) == "group");
    words.get(groups.last()? + 1)
}

/// Returns the indexes of the names of a read's options, up to `STREAMS`.
fn option_positions(words: &[Bytes]) -> impl Iterator<Item = usize> {
    let next = |at: &usize| match &*keyword(words.get(*at)?) {
        "streams" => None,
        "group" => Some(at + 3),
        "count" | "block" => Some(at + 2),
        _ => Some(at + 1),
    };
    std::iter::successors(Some(1), next).take_while(|at| *at < words.len())
}

pub(crate) fn read(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let read = Read::parse(cx, words)?;
    let (mut results, mut retry) = (Vec::new(), words[..words.len() - read.ids.len()].to_vec());
    for (key, word) in read.keys.iter().zip(read.ids) {
        let mut word = word.clone();
        let found = match read.reader {
            Some((group, name)) => read.read_as_consumer(cx, key, &word, group, name)?,
            None => read.without_group(cx, key, &mut word)?,
        };
        if let Some(entries) = found {
            results.push((Reply::Bulk(key.clone()), entries));
        }
        retry.push(word);
    }
    match cx.session.protocol {
        _ if results.is_empty() => blocking::wait(cx, &retry, read.keys, read.timeout_ms),
        Protocol::Resp2 => Ok(Reply::pairs(results, Protocol::Resp3)),
        Protocol::Resp3 => Ok(Reply::Map(results)),
    }
}

impl<'a> Read<'a> {
    fn parse(cx: &Context<'_>, words: &'a [Bytes]) -> Outcome<Read<'a>> {
        let has_group = words[0].eq_ignore_ascii_case(b"xreadgroup");
        let (mut read, mut options) = (
            Read {
                count: u64::MAX,
                ..Read::default()
            },
            Options(&words[1..]),
        );
        loop {
            match (&*keyword(options.value()?), options.0.len()) {
                ("block", 1..) if cx.session.script_keys.is_some() => {
                    return Err(error(&format!(
                        "{} command is not allowed with BLOCK option from scripts",
                        excerpt(&words[0])
                    )));
                }
                ("block", _) => {
                    let ms = parse_integer_or(
                        options.value()?,
                        "timeout is not an integer or out of range",
                    )?;
                    read.timeout_ms = Some(blocking::checked_timeout(cx, ms)?);
                }
                ("count", _) => {
                    read.count = zero_as_unlimited(parse_integer(options.value()?)?.max(0) as u64)
                }
                ("group", 2..) => {
                    ensure(
                        has_group,
                        "The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
                    )?;
                    read.reader = Some((options.value()?, options.value()?));
                }
                ("noack", _) => {
                    ensure(
                        has_group,
                        "The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
                    )?;
                    read.skips_pending = true;
                }
                ("streams", 1..) => break,
                _ => return Err(syntax_error()),
            }
        }
        (read.keys, read.ids) = options.0.split_at(options.0.len() / 2);
        ensure(
            read.keys.len() == read.ids.len(),
            "Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
        )?;
        ensure(
            has_group == read.reader.is_some(),
            "Missing GROUP option for XREADGROUP",
        )?;
        Ok(read)
    }

    /// Reads without a group, and replaces `$` by the id that it stands for.
    fn without_group(
        &self,
        cx: &mut Context<'_>,
        key: &Bytes,
        word: &mut Bytes,
    ) -> Outcome<Option<Reply>> {
        let stream = Stream::open(cx, key)?;
        ensure(
            *word != ">",
            "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )?;
        if *word == "$" {
            *word = stream.history().last_id.to_string().into();
        }
        let entries = self.entries_after(cx, &stream, ids::parse_strict(word)?)?;
        Ok((!entries.is_empty()).then(|| entries_reply(entries)))
    }

    fn read_as_consumer(
        &self,
        cx: &mut Context<'_>,
        key: &Bytes,
        word: &Bytes,
        group: &Bytes,
        name: &Bytes,
    ) -> Outcome<Option<Reply>> {
        let (mut stream, mut group) =
            groups::open(cx, key, group, " in XREADGROUP with GROUP option")?;
        ensure(
            word != "$",
            "The $ ID is meaningless in the context of XREADGROUP: you want to read the history of \
             this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would \
             just return an empty result set.",
        )?;
        let (now_ms, after) = (
            cx.now_ms(),
            if word == ">" {
                Id::MAX
            } else {
                ids::parse_strict(word)?
            },
        );
        if let Some(first) = after.next() {
            let consumer = stream.put_consumer(cx, &group, name, now_ms)?;
            let range = stream.pending_positions(cx, &group, Some(&consumer), first, Id::MAX)?;
            return redeliver(
                cx,
                stream,
                &group,
                Direction::Forward.window(range, 0, self.count),
            )
            .map(Some);
        }
        let entries = self.entries_after(cx, &stream, group.last_id)?;
        if entries.is_empty() {
            // A write here would make blocked readers wake each other endlessly.
            return Ok(None);
        }
        let (consumer, progress) = (
            stream.put_consumer(cx, &group, name, now_ms)?,
            Progress::from_stream(cx, &stream)?,
        );
        for (id, _) in &entries {
            progress.advance(&mut group, *id);
            if !self.skips_pending {
                stream.put_pending(cx, &group, &consumer.pending(*id, now_ms, 1))?;
            }
        }
        stream.put_group(cx, &group)?;
        stream.save(cx)?;
        Ok(Some(entries_reply(entries)))
    }

    fn entries_after(
        &self,
        cx: &mut Context<'_>,
        stream: &Stream,
        id: Id,
    ) -> Outcome<Vec<StreamEntry>> {
        let range = id
            .next()
            .map_or(Ok(0..0), |first| stream.positions(cx, first, Id::MAX))?;
        stream.range(
            cx,
            Direction::Forward.window(range, 0, self.count),
            Direction::Forward,
        )
    }
}

/// Delivers the pending entries at some positions again, and saves the stream.
fn redeliver(
    cx: &mut Context<'_>,
    mut stream: Stream,
    group: &Group,
    range: Range<u64>,
) -> Outcome {
    let mut entries = Vec::new();
    for position in range {
        let mut pending = stream.pending_at(cx, group, position)?;
        let fields = stream.get(cx, pending.id)?;
        if fields.is_some() {
            (pending.delivered_ms, pending.deliveries) =
                (cx.now_ms(), pending.deliveries.wrapping_add(1));
            stream.put_pending(cx, group, &pending)?;
        }
        entries.push(entry_reply(pending.id, fields));
    }
    stream.save(cx)?;
    Ok(Reply::Array(entries))
}
