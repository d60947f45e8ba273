//! `DUMP` and `RESTORE`, which exchange values as Redis's [payloads](crate::rdb::payload).

use bytes::Bytes;
use tinykv_command::value::{CollectionKind, PlacementTime};

use super::arguments::{Options, parse_integer};
use super::expiry::{TimeFormat, invalid_time};
use crate::collections::hash::Hash;
use crate::context::Context;
use crate::failure::{Failure, Outcome, ensure, error, error_with_code, syntax_error};
use crate::portable::dump::Collector;
use crate::portable::request::convert_expiries;
use crate::portable::{Chunk, OnConflict, load};
use crate::rdb;
use crate::rdb::payload::{self, Dialect, Encoder, Value};
use crate::reply::Reply;

/// The size of the elements that `DUMP` holds beside its payload.
const BATCH_BYTES: usize = 1 << 20;

/// The work of the checksum for one byte.
const CHECKSUM_WORK: u64 = 3;

pub(super) fn dump(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let key = cx.key(&words[1])?;
    if let Some(kind) = cx.kind(key)? {
        return dump_collection(cx, &words[1], kind).map(Reply::Bulk);
    }
    let Some(string) = cx.string(key)? else {
        return Ok(Reply::Null);
    };
    charge_payload(cx, string.len())?;
    Ok(Reply::Bulk(payload::encode_string(&string)))
}

pub(super) fn restore(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (existing, timing) = parse_options(Options(&words[4..]))?;
    let key = cx.key(&words[1])?;
    if existing == OnConflict::Keep && cx.exists(key)? {
        return Err(error_with_code("BUSYKEY Target key name already exists."));
    }
    let expires_at = match parse_integer(&words[2])? {
        ..0 => return Err(error("Invalid TTL value, must be >= 0")),
        0 => None,
        time => Some(
            timing
                .resolve(cx, time)
                .ok_or_else(|| invalid_time(words))?,
        ),
    };
    cx.meter.spend(CHECKSUM_WORK * words[3].len() as u64)?;
    let mut charged = Ok(());
    let decoded = payload::decode(&words[3], &mut |bytes| {
        charged = cx.meter.charge_for_command(bytes);
        charged.is_ok()
    });
    charged?;
    match decoded.map_err(refusal)? {
        Value::String(string) => cx.set_string(key, string, expires_at)?,
        Value::Collection(elements) => {
            let mut chunk = Chunk {
                kind: elements[0].kind(),
                expires_at: None,
                offset: 0,
                is_last: true,
                elements,
            };
            convert_expiries(&mut chunk, &|time| cx.session.times.to_placement(time.0));
            chunk.expires_at = expires_at;
            // The old value goes even if the new one has expired.
            cx.delete(key)?;
            load::load(cx, &words[1], &chunk, existing)?;
        }
    }
    Ok(Reply::OK)
}

/// Returns the error for a payload that cannot be read: Redis's message, and then the cause.
pub(crate) fn refusal(cause: rdb::Error) -> Box<Failure> {
    const WRONG_FOOTER: &str = "DUMP payload version or checksum are wrong";
    match cause {
        rdb::Error::Checksum => error(WRONG_FOOTER),
        rdb::Error::Version(_) => error(&format!("{WRONG_FOOTER}: {cause}")),
        _ => error(&format!("Bad data format: {cause}")),
    }
}

fn dump_collection(cx: &mut Context<'_>, word: &Bytes, kind: CollectionKind) -> Outcome<Bytes> {
    let tree = cx.tree(word, kind)?;
    if kind == CollectionKind::Hash {
        // Counting records the times between which the same fields are alive.
        Hash(tree.clone()).len(cx)?;
    }
    let (mut encoder, mut offset) = (Encoder::new(kind), 0);
    loop {
        let mark = cx.meter.mark();
        let mut chunk =
            Collector::new(offset, usize::MAX, BATCH_BYTES).collect(cx, tree.clone())?;
        cx.meter.release(mark);
        let (held, encoded) = (chunk.size(), encoder.size());
        offset = chunk.end();
        chunk.elements.retain(|it| !it.is_expired(cx.state.now));
        convert_expiries(&mut chunk, &|time| {
            PlacementTime(cx.session.times.to_unix_ms(time))
        });
        chunk.elements.iter().for_each(|it| encoder.push(it));
        charge_payload(cx, encoder.size().saturating_sub(encoded))?;
        cx.meter.refund(held);
        if chunk.is_last {
            // The parts are copied once more when they are joined.
            cx.meter.charge_for_command(encoder.size())?;
            return Ok(encoder.finish(Dialect::Redis74));
        }
    }
}

fn charge_payload(cx: &mut Context<'_>, len: usize) -> Outcome<()> {
    cx.meter.charge_for_command(len)?;
    cx.meter.spend(CHECKSUM_WORK * len as u64)
}

/// Parses the options of `RESTORE`. Nothing is evicted, so `IDLETIME` and `FREQ` are only checked.
fn parse_options(mut options: Options<'_>) -> Outcome<(OnConflict, TimeFormat)> {
    let (mut existing, mut timing, mut hint) = (OnConflict::Keep, TimeFormat::Millis, None);
    while let Some(name) = options.name() {
        match &*name {
            "replace" => existing = OnConflict::Replace,
            "absttl" => timing = TimeFormat::UnixMillis,
            "idletime" if *hint.get_or_insert("idletime") == name => ensure(
                parse_integer(options.value()?)? >= 0,
                "Invalid IDLETIME value, must be >= 0",
            )?,
            "freq" if *hint.get_or_insert("freq") == name => ensure(
                u8::try_from(parse_integer(options.value()?)?).is_ok(),
                "Invalid FREQ value, must be >= 0 and <= 255",
            )?,
            _ => return Err(syntax_error()),
        }
    }
    Ok((existing, timing))
}
