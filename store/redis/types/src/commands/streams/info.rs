//! `XINFO`, and the lag of consumer groups.

use bytes::Bytes;

use super::groups::{bad_subcommand, idle_ms, no_group};
use super::{NODE_ENTRIES, entries_reply, entry_reply};
use crate::collections::stream::groups::{Consumer, Group};
use crate::collections::stream::{History, Id, Stream};
use crate::commands::arguments::{help, keyword, parse_integer, zero_as_unlimited};
use crate::context::Context;
use crate::failure::{Outcome, error};
use crate::reply::Reply;
use crate::tree::Direction;

const HELP: &[&str] = &[
    "CONSUMERS <key> <group>",
    "    List the consumers of a group.",
    "GROUPS <key>",
    "    List the groups of a stream.",
    "STREAM <key> [FULL [COUNT <count>]]",
    "    Describe a stream.",
];

/// The memory of the reply for one group, consumer or pending entry.
const ROW_BYTES: usize = 8 * size_of::<Reply>();

/// Counts the entries that groups have read. The count is unknown in the same cases as in Redis.
pub(super) struct Progress {
    history: History,
    first_id: Id,
    len: u64,
}

impl Progress {
    pub(super) fn from_stream(cx: &mut Context<'_>, stream: &Stream) -> Outcome<Progress> {
        Ok(Progress {
            history: stream.history(),
            first_id: stream.end_id(cx, Direction::Forward)?,
            len: stream.len(),
        })
    }

    /// Moves a group past a newly delivered entry.
    pub(super) fn advance(&self, group: &mut Group, id: Id) {
        group.last_id = id;
        group.entries_read = self
            .trusted_count(group)
            .map(|read| read.wrapping_add(1))
            .or_else(|| self.added_up_to(id));
    }

    fn lag(&self, group: &Group) -> Reply {
        let read = self
            .trusted_count(group)
            .or_else(|| self.added_up_to(group.last_id));
        match self.history.added {
            0 => Reply::Integer(0),
            added => read.map_or(Reply::Null, |read| Reply::count(added.wrapping_sub(read))),
        }
    }

    /// Returns the group's count, unless an entry ahead of the group was deleted.
    fn trusted_count(&self, group: &Group) -> Option<u64> {
        group.entries_read.filter(|_| {
            self.len == 0 || self.history.deleted_id_max < self.first_id.max(group.last_id)
        })
    }

    /// Returns the number of entries ever added up to `id`, which is known only at the stream's ends.
    fn added_up_to(&self, id: Id) -> Option<u64> {
        let History {
            last_id,
            added,
            deleted_id_max,
        } = self.history;
        if id == last_id || (self.len == 0 && id < last_id) {
            return Some(added);
        }
        let is_known = id <= self.first_id && deleted_id_max < self.first_id;
        is_known.then(|| added.wrapping_sub(self.len - u64::from(id == self.first_id)))
    }

    /// Returns the fields that describe a group's place in the stream.
    fn fields(&self, group: &Group) -> [(&'static str, Reply); 3] {
        [
            ("last-delivered-id", Reply::text(group.last_id)),
            (
                "entries-read",
                group.entries_read.map_or(Reply::Null, Reply::count),
            ),
            ("lag", self.lag(group)),
        ]
    }
}

pub(crate) fn xinfo(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let Some(key) = words.get(2) else {
        return Ok(help(words, HELP));
    };
    let stream = &Stream::open_existing(cx, key)?.ok_or_else(|| error("no such key"))?;
    match (&*keyword(&words[1]), &words[3..]) {
        ("consumers", [name]) => {
            let group = stream.group(cx, name)?.ok_or_else(|| no_group(words))?;
            consumers(cx, stream, &group)
        }
        ("groups", _) => groups(cx, stream),
        (_, []) => summary(cx, stream),
        (_, [option]) if keyword(option) == "full" => full_info(cx, stream, -1),
        (_, [option, name, count]) if keyword(option) == "full" && keyword(name) == "count" => {
            full_info(cx, stream, parse_integer(count)?)
        }
        _ => Err(bad_subcommand(words)),
    }
}

fn consumers(cx: &mut Context<'_>, stream: &Stream, group: &Group) -> Outcome {
    let mut rows = Vec::new();
    for consumer in stream.consumers(cx, group)? {
        let pending = pending_count(cx, stream, group, Some(&consumer))?;
        rows.push(Reply::record(vec![
            ("name", Reply::Bulk(consumer.name)),
            ("pending", pending),
            ("idle", Reply::Integer(idle_ms(cx, consumer.seen_ms))),
        ]));
    }
    Ok(Reply::Array(rows))
}

fn groups(cx: &mut Context<'_>, stream: &Stream) -> Outcome {
    let (progress, mut rows) = (Progress::from_stream(cx, stream)?, Vec::new());
    for group in stream.groups(cx)? {
        let consumers = Reply::count(stream.consumer_count(cx, &group)?);
        let pending = pending_count(cx, stream, &group, None)?;
        let mut fields = vec![
            ("name", Reply::Bulk(group.name.clone())),
            ("consumers", consumers),
            ("pending", pending),
        ];
        fields.extend(progress.fields(&group));
        rows.push(Reply::record(fields));
    }
    Ok(Reply::Array(rows))
}

/// Returns the fields with which both forms of `XINFO STREAM` begin.
fn header(progress: &Progress) -> Vec<(&'static str, Reply)> {
    let nodes = progress.len.div_ceil(NODE_ENTRIES);
    vec![
        ("length", Reply::count(progress.len)),
        ("radix-tree-keys", Reply::count(nodes)),
        ("radix-tree-nodes", Reply::count(nodes + 1)),
        ("last-generated-id", Reply::text(progress.history.last_id)),
        (
            "max-deleted-entry-id",
            Reply::text(progress.history.deleted_id_max),
        ),
        ("entries-added", Reply::count(progress.history.added)),
        ("recorded-first-entry-id", Reply::text(progress.first_id)),
    ]
}

fn summary(cx: &mut Context<'_>, stream: &Stream) -> Outcome {
    let mut fields = header(&Progress::from_stream(cx, stream)?);
    fields.push(("groups", Reply::count(stream.group_count(cx)?)));
    for (name, end) in [
        ("first-entry", Direction::Forward),
        ("last-entry", Direction::Backward),
    ] {
        let entry = stream
            .range(cx, end.window(0..stream.len(), 0, 1), end)?
            .pop();
        fields.push((
            name,
            entry.map_or(Reply::Null, |(id, fields)| entry_reply(id, Some(fields))),
        ));
    }
    Ok(Reply::record(fields))
}

/// Describes everything, with at most `count` entries in each list. A negative count means 10.
fn full_info(cx: &mut Context<'_>, stream: &Stream, count: i64) -> Outcome {
    let count = zero_as_unlimited(count.try_into().unwrap_or(10));
    let (progress, mut groups) = (Progress::from_stream(cx, stream)?, Vec::new());
    for group in stream.groups(cx)? {
        let mut consumers = Vec::new();
        for consumer in stream.consumers(cx, &group)? {
            let mut fields = vec![
                ("name", Reply::Bulk(consumer.name.clone())),
                ("seen-time", Reply::Integer(consumer.seen_ms)),
            ];
            fields.extend(pending_fields(cx, stream, &group, Some(&consumer), count)?);
            consumers.push(Reply::record(fields));
        }
        let mut fields = vec![("name", Reply::Bulk(group.name.clone()))];
        fields.extend(progress.fields(&group));
        fields.extend(pending_fields(cx, stream, &group, None, count)?);
        fields.push(("consumers", Reply::Array(consumers)));
        groups.push(Reply::record(fields));
    }
    let entries = stream.range(cx, 0..stream.len().min(count), Direction::Forward)?;
    let mut fields = header(&progress);
    fields.extend([
        ("entries", entries_reply(entries)),
        ("groups", Reply::Array(groups)),
    ]);
    Ok(Reply::record(fields))
}

fn pending_fields(
    cx: &mut Context<'_>,
    stream: &Stream,
    group: &Group,
    consumer: Option<&Consumer>,
    count: u64,
) -> Outcome<[(&'static str, Reply); 2]> {
    let mut rows = Vec::new();
    for position in Direction::Forward.window(stream.all_pending(cx, group, consumer)?, 0, count) {
        cx.meter.charge_for_command(ROW_BYTES)?;
        let pending = stream.pending_at(cx, group, position)?;
        let mut row = vec![Reply::text(pending.id)];
        if consumer.is_none() {
            row.push(Reply::Bulk(pending.consumer_name));
        }
        row.extend([
            Reply::Integer(pending.delivered_ms),
            Reply::count(pending.deliveries),
        ]);
        rows.push(Reply::Array(row));
    }
    Ok([
        ("pel-count", pending_count(cx, stream, group, consumer)?),
        ("pending", Reply::Array(rows)),
    ])
}

/// Counts the pending entries for the row of a group or a consumer, and charges that row.
fn pending_count(
    cx: &mut Context<'_>,
    stream: &Stream,
    group: &Group,
    consumer: Option<&Consumer>,
) -> Outcome {
    cx.meter.charge_for_command(ROW_BYTES)?;
    let range = stream.all_pending(cx, group, consumer)?;
    Ok(Reply::count(range.end - range.start))
}
