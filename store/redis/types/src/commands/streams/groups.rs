//! `XGROUP`, `XACK` and `XPENDING`.

use bytes::Bytes;

use super::ids;
use crate::collections::stream::Stream;
use crate::collections::stream::groups::Group;
use crate::commands::arguments::{Options, excerpt, help, keyword, parse_integer};
use crate::context::Context;
use crate::failure::{Failure, Outcome, ensure, error, error_with_code, syntax_error};
use crate::reply::Reply;

const HELP: &[&str] = &[
    "CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
    "    Add a group that reads the entries after the id.",
    "CREATECONSUMER <key> <group> <consumer>",
    "    Add a consumer to a group.",
    "DELCONSUMER <key> <group> <consumer>",
    "    Remove a consumer and its pending entries.",
    "DESTROY <key> <group>",
    "    Remove a group.",
    "SETID <key> <group> <id|$> [ENTRIESREAD <count>]",
    "    Make a group continue after the id.",
];

/// Opens a stream and one of its groups. The error for a missing one ends with `suffix`.
pub(super) fn open(
    cx: &mut Context<'_>,
    key: &Bytes,
    name: &Bytes,
    suffix: &str,
) -> Outcome<(Stream, Group)> {
    let stream = Stream::open(cx, key)?;
    match stream.group(cx, name)? {
        Some(group) => Ok((stream, group)),
        None => Err(error_with_code(&format!(
            "NOGROUP No such key '{}' or consumer group '{}'{suffix}",
            excerpt(key),
            excerpt(name)
        ))),
    }
}

/// Returns the error of a subcommand whose group is missing.
pub(super) fn no_group(words: &[Bytes]) -> Box<Failure> {
    error_with_code(&format!(
        "NOGROUP No such consumer group '{}' for key name '{}'",
        excerpt(&words[3]),
        excerpt(&words[2])
    ))
}

/// Returns the error of a subcommand with a wrong option.
pub(super) fn bad_subcommand(words: &[Bytes]) -> Box<Failure> {
    let (command, subcommand) = (excerpt(&words[0]).to_ascii_uppercase(), excerpt(&words[1]));
    error(&format!(
        "unknown subcommand or wrong number of arguments for '{subcommand}'. Try {command} HELP."
    ))
}

pub(crate) fn xgroup(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let [_, subcommand, key, name, rest @ ..] = words else {
        return Ok(help(words, HELP));
    };
    let (creates_stream, entries_read) = group_options(words)?;
    let mut stream = Stream::open(cx, key)?;
    ensure(
        creates_stream || cx.exists(stream.0.key)?,
        "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
         the MKSTREAM option to create an empty stream automatically.",
    )?;
    let newest = stream.history().last_id;
    let reply = match (&*keyword(subcommand), stream.group(cx, name)?, rest) {
        ("create", old, [id, options @ ..]) if options.len() <= 3 => {
            let last_id = if id == "$" {
                newest
            } else {
                ids::parse_strict(id)?
            };
            if old.is_some() {
                return Err(error_with_code(
                    "BUSYGROUP Consumer Group name already exists",
                ));
            }
            let (name, number) = (name.clone(), stream.new_number());
            stream.put_group(
                cx,
                &Group {
                    name,
                    number,
                    last_id,
                    entries_read,
                },
            )?;
            Reply::OK
        }
        ("setid", Some(group), [id] | [id, _, _]) => {
            let last_id = if id == "$" {
                newest
            } else {
                ids::parse_bound(id, 0)?
            };
            stream.put_group(
                cx,
                &Group {
                    last_id,
                    entries_read,
                    ..group
                },
            )?;
            Reply::OK
        }
        ("destroy", None, _) => Reply::Integer(0),
        ("destroy", Some(group), _) => stream
            .remove_group(cx, &group)
            .map(|()| Reply::Integer(1))?,
        ("createconsumer", Some(group), [name]) => {
            let is_new = stream.consumer(cx, &group, name)?.is_none();
            if is_new {
                stream.put_consumer(cx, &group, name, cx.now_ms())?;
            }
            Reply::flag(is_new)
        }
        ("delconsumer", Some(group), [name]) => match stream.consumer(cx, &group, name)? {
            Some(consumer) => Reply::count(stream.remove_consumer(cx, &group, &consumer)?),
            None => Reply::Integer(0),
        },
        ("create", ..) | (_, Some(_), _) => return Err(bad_subcommand(words)),
        (_, None, _) => return Err(no_group(words)),
    };
    stream.save(cx)?;
    Ok(reply)
}

/// Parses `MKSTREAM` and `ENTRIESREAD`.
fn group_options(words: &[Bytes]) -> Outcome<(bool, Option<u64>)> {
    let (mut creates_stream, mut entries_read) = (false, -1);
    let mut options = Options(words.get(5..).unwrap_or_default());
    while let Some(name) = options.name() {
        match &*name {
            "mkstream" if keyword(&words[1]) == "create" => creates_stream = true,
            "entriesread" if !options.0.is_empty() => {
                entries_read = parse_integer(options.value()?)?
            }
            _ => return Err(bad_subcommand(words)),
        }
        ensure(
            entries_read >= -1,
            "value for ENTRIESREAD must be positive or -1",
        )?;
    }
    Ok((creates_stream, u64::try_from(entries_read).ok()))
}

pub(crate) fn xack(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut stream, mut count) = (Stream::open(cx, &words[1])?, 0);
    if let Some(group) = stream.group(cx, &words[2])? {
        for word in &words[3..] {
            count += u64::from(stream.acknowledge(cx, &group, ids::parse_strict(word)?)?);
        }
    }
    stream.save(cx)?;
    Ok(Reply::count(count))
}

pub(crate) fn xpending(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (idle_ms_min, rest) = match words.len() {
        3 => return pending_summary(cx, words),
        6..=9 if keyword(&words[3]) == "idle" => (parse_integer(&words[4])?, &words[5..]),
        6..=9 => (0, &words[3..]),
        _ => return Err(syntax_error()),
    };
    let [first, last, count, rest @ ..] = rest else {
        return Err(syntax_error());
    };
    let count = parse_integer(count)?;
    let first = ids::parse_start(first)?;
    let last = ids::parse_end(last)?;
    let (stream, group) = open(cx, &words[1], &words[2], "")?;
    let consumer = match rest
        .first()
        .map(|name| stream.consumer(cx, &group, name))
        .transpose()?
    {
        Some(None) => return Ok(Reply::EMPTY),
        consumer => consumer.flatten(),
    };
    let (mut positions, mut rows) = (
        stream.pending_positions(cx, &group, consumer.as_ref(), first, last)?,
        Vec::new(),
    );
    while (rows.len() as i64) < count
        && let Some(position) = positions.next()
    {
        let mark = cx.meter.mark();
        let pending = stream.pending_at(cx, &group, position)?;
        let idle_ms = idle_ms(cx, pending.delivered_ms);
        if idle_ms < idle_ms_min {
            cx.meter.release(mark);
            continue;
        }
        cx.meter.charge_for_command(4 * size_of::<Reply>())?;
        rows.push(Reply::Array(vec![
            Reply::text(pending.id),
            Reply::Bulk(pending.consumer_name),
            Reply::Integer(idle_ms),
            Reply::count(pending.deliveries),
        ]));
    }
    Ok(Reply::Array(rows))
}

/// Returns the time that has passed since a Unix time.
pub(super) fn idle_ms(cx: &Context<'_>, since_ms: i64) -> i64 {
    cx.now_ms().saturating_sub(since_ms).max(0)
}

fn pending_summary(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (stream, group) = open(cx, &words[1], &words[2], "")?;
    let all = stream.all_pending(cx, &group, None)?;
    if all.is_empty() {
        return Ok(Reply::Array(vec![
            Reply::Integer(0),
            Reply::Null,
            Reply::Null,
            Reply::NullArray,
        ]));
    }
    let mut owners = Vec::new();
    for consumer in stream.consumers(cx, &group)? {
        if let count @ 1.. = stream.all_pending(cx, &group, Some(&consumer))?.count() {
            owners.push(Reply::pair(Reply::Bulk(consumer.name), Reply::text(count)));
        }
    }
    let (first, last) = (
        stream.pending_at(cx, &group, all.start)?.id,
        stream.pending_at(cx, &group, all.end - 1)?.id,
    );
    Ok(Reply::Array(vec![
        Reply::count(all.end - all.start),
        Reply::text(first),
        Reply::text(last),
        Reply::Array(owners),
    ]))
}
