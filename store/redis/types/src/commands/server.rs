//! Commands without keys.

use bytes::Bytes;

use super::arguments::{parse_database, wrong_arity};
use crate::context::Context;
use crate::failure::{Outcome, error};
use crate::reply::Reply;
use crate::unit::{Channel, Message};

/// Number of channels for which the first run of a script assumes a recipient.
const GUESSED_COUNTS_MIN: usize = 1_024;

pub(super) fn ping(_: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    match words {
        [_] => Ok(Reply::simple("PONG")),
        [_, message] => Ok(Reply::Bulk(message.clone())),
        _ => Err(wrong_arity(words)),
    }
}

pub(super) fn select(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    cx.session.database = parse_database(&words[1])?;
    Ok(Reply::OK)
}

/// Does nothing, because a unit checks its watched keys before its first command.
pub(super) fn unwatch(_: &mut Context<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::OK)
}

pub(super) fn time(cx: &mut Context<'_>, _: &[Bytes]) -> Outcome {
    let ms = cx.now_ms();
    Ok(Reply::pair(
        Reply::text(ms / 1000),
        Reply::text(ms % 1000 * 1000),
    ))
}

/// Queues a message. It is sent after the commit. Outside scripts, the connection's store fills in the count.
pub(super) fn publish(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    cx.meter
        .charge_output(size_of::<Message>() + words[1].len() + words[2].len())?;
    let is_sharded = words[0].eq_ignore_ascii_case(b"spublish");
    cx.session.messages.push(Message {
        channel: words[1].clone(),
        payload: words[2].clone(),
        is_sharded,
    });
    let (Some(recipients), Some(_)) = (cx.session.recipients, &cx.session.script_keys) else {
        return Ok(Reply::Integer(0));
    };
    let channel = Channel {
        name: words[1].clone(),
        is_sharded,
    };
    Ok(Reply::count(recipients.count(&channel).unwrap_or_else(
        || {
            // This run is discarded. With a count above 0, the script names its other channels. A loop
            // that waits for a count of 0 must end, so each run can only double the known channels.
            cx.session.uncounted.insert(channel);
            u64::from(cx.session.uncounted.len() <= GUESSED_COUNTS_MIN + recipients.counts.len())
        },
    )))
}

pub(super) fn info(_: &mut Context<'_>, _: &[Bytes]) -> Outcome {
    let text = "# Server\r\nredis_version:7.0.0\r\nredis_mode:standalone\r\n\r\n# Replication\r\nrole:master\r\n";
    Ok(Reply::Verbatim(*b"txt", text.into()))
}

pub(super) fn flush(_: &mut Context<'_>, _: &[Bytes]) -> Outcome {
    Err(error(
        "FLUSHDB and FLUSHALL are not allowed from scripts, because they are not atomic",
    ))
}

/// Refuses a command that only the connection's store executes.
pub(super) fn refuse(_: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Err(super::unknown(&words[0]))
}
