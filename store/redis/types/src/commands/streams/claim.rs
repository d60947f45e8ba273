//! `XCLAIM` and `XAUTOCLAIM`, which hand pending entries to another consumer.

use bytes::Bytes;

use super::groups::{self, idle_ms};
use super::{entry_reply, ids};
use crate::collections::stream::groups::Group;
use crate::collections::stream::{Id, Stream};
use crate::commands::arguments::{Options, excerpt, integer_at_least, parse_integer_or};
use crate::context::Context;
use crate::failure::{Outcome, ensure, error, syntax_error};
use crate::reply::Reply;

/// The number of pending entries that `XAUTOCLAIM` examines for each that it may claim.
const ATTEMPTS_PER_ENTRY: u64 = 10;

/// The arguments and the results of a claim.
#[derive(Default)]
struct Claim {
    consumer: Bytes,
    idle_ms_min: i64,
    /// The time of delivery to record. One that is not in the past means now.
    delivered_ms: Option<i64>,
    /// The number of deliveries to record.
    deliveries: Option<u64>,
    /// Whether to claim entries that are not pending.
    is_forced: bool,
    returns_only_ids: bool,
    claimed: Vec<Reply>,
    /// The ids that were pending, although their entries are gone.
    deleted: Vec<Reply>,
}

impl Claim {
    fn new(words: &[Bytes]) -> Outcome<Claim> {
        let malformed = format!(
            "Invalid min-idle-time argument for {}",
            excerpt(&words[0]).to_ascii_uppercase()
        );
        Ok(Claim {
            consumer: words[3].clone(),
            idle_ms_min: parse_integer_or(&words[4], &malformed)?,
            ..Claim::default()
        })
    }

    fn attempt(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut Stream,
        group: &Group,
        id: Id,
    ) -> Outcome<()> {
        if !stream.contains(cx, id)? {
            if stream.acknowledge(cx, group, id)? {
                self.deleted.push(Reply::text(id));
            }
            return Ok(());
        }
        let before = match stream.pending(cx, group, id)? {
            Some(old) if idle_ms(cx, old.delivered_ms) >= self.idle_ms_min => old.deliveries,
            None if self.is_forced => 1,
            _ => return Ok(()),
        };
        let now_ms = cx.now_ms();
        let delivered_ms = self
            .delivered_ms
            .filter(|ms| (0..now_ms).contains(ms))
            .unwrap_or(now_ms);
        let deliveries = self
            .deliveries
            .unwrap_or(before.wrapping_add(u64::from(!self.returns_only_ids)));
        let consumer = stream.put_consumer(cx, group, &self.consumer, now_ms)?;
        stream.put_pending(cx, group, &consumer.pending(id, delivered_ms, deliveries))?;
        self.claimed.push(if self.returns_only_ids {
            Reply::text(id)
        } else {
            entry_reply(id, stream.get(cx, id)?)
        });
        Ok(())
    }
}

pub(crate) fn xclaim(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut stream, mut group) = groups::open(cx, &words[1], &words[2], "")?;
    let mut claim = Claim::new(words)?;
    let wanted: Vec<Id> = words[5..]
        .iter()
        .map_while(|word| ids::parse_strict(word).ok())
        .collect();
    let (mut options, mut last_id) = (Options(&words[5 + wanted.len()..]), Id::MIN);
    while let Some((word, name)) = options.0.first().zip(options.name()) {
        let number = |word: &Bytes| {
            parse_integer_or(
                word,
                &format!(
                    "Invalid {} option argument for XCLAIM",
                    name.to_ascii_uppercase()
                ),
            )
        };
        match (&*name, options.0.len()) {
            ("force", _) => claim.is_forced = true,
            ("justid", _) => claim.returns_only_ids = true,
            ("idle", 1..) => {
                claim.delivered_ms = cx.now_ms().checked_sub(number(options.value()?)?)
            }
            ("time", 1..) => claim.delivered_ms = Some(number(options.value()?)?),
            ("retrycount", 1..) => claim.deliveries = number(options.value()?)?.try_into().ok(),
            ("lastid", 1..) => last_id = ids::parse_strict(options.value()?)?,
            _ => {
                return Err(error(&format!(
                    "Unrecognized XCLAIM option '{}'",
                    excerpt(word)
                )));
            }
        }
    }
    if last_id > group.last_id {
        group.last_id = last_id;
        stream.put_group(cx, &group)?;
    }
    for id in wanted {
        claim.attempt(cx, &mut stream, &group, id)?;
    }
    stream.save(cx)?;
    Ok(Reply::Array(claim.claimed))
}

pub(crate) fn xautoclaim(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    const BAD_COUNT: &str = "COUNT must be > 0";
    const COUNT_MAX: u64 = i64::MAX as u64 / 16;
    let (mut claim, first) = (Claim::new(words)?, ids::parse_start(&words[5])?);
    let (mut options, mut count) = (Options(&words[6..]), 100);
    while let Some(name) = options.name() {
        match &*name {
            "count" => count = integer_at_least(options.value()?, 1, BAD_COUNT)?,
            "justid" => claim.returns_only_ids = true,
            _ => return Err(syntax_error()),
        }
        ensure(count <= COUNT_MAX, BAD_COUNT)?;
    }
    let (mut stream, group) = groups::open(cx, &words[1], &words[2], "")?;
    let mut next = first_pending(cx, &stream, &group, first)?;
    for _ in 0..count * ATTEMPTS_PER_ENTRY {
        let Some(id) =
            next.filter(|_| ((claim.claimed.len() + claim.deleted.len()) as u64) < count)
        else {
            break;
        };
        claim.attempt(cx, &mut stream, &group, id)?;
        next = id
            .next()
            .map_or(Ok(None), |first| first_pending(cx, &stream, &group, first))?;
    }
    stream.save(cx)?;
    Ok(Reply::Array(vec![
        Reply::text(next.unwrap_or(Id::MIN)),
        Reply::Array(claim.claimed),
        Reply::Array(claim.deleted),
    ]))
}

/// Returns the lowest pending id from `first` on.
fn first_pending(
    cx: &mut Context<'_>,
    stream: &Stream,
    group: &Group,
    first: Id,
) -> Outcome<Option<Id>> {
    let position = stream
        .pending_positions(cx, group, None, first, Id::MAX)?
        .next();
    position
        .map(|position| Ok(stream.pending_at(cx, group, position)?.id))
        .transpose()
}
