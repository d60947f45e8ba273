//! Commands that search for keys. They lay the workspace over a listing that the caller has made.

use bytes::Bytes;
use tinykv_keys::Database;

use super::scan::{self, Scan};
use crate::context::Context;
use crate::failure::Outcome;
use crate::reply::Reply;
use crate::sort;
use crate::source::ValuePart;
use crate::state::Value;
use crate::unit::{Search, Stop};

const EVERY_KEY: Bytes = Bytes::from_static(b"*");

pub(super) fn keys(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    list(cx, words[1].clone()).map(Reply::strings)
}

pub(super) fn dbsize(cx: &mut Context<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::count(list(cx, EVERY_KEY)?.len() as u64))
}

pub(super) fn randomkey(cx: &mut Context<'_>, _: &[Bytes]) -> Outcome {
    let keys = list(cx, EVERY_KEY)?;
    let index = cx.state.random.below(keys.len() as u64);
    Ok(Reply::optional(keys.get(index as usize).cloned()))
}

/// Returns all matching keys in one page, whatever the cursor.
pub(super) fn scan(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let scan = Scan::parse(scan::parse_cursor(&words[1])?, &words[2..], None)?;
    let mut found = Vec::new();
    for word in list(cx, scan.pattern.unwrap_or(EVERY_KEY))? {
        if let Some(wanted) = &scan.type_name {
            let key = cx.key(&word)?;
            if cx.value(key, ValuePart::Metadata)?.type_name() != wanted {
                continue;
            }
        }
        found.push(word);
    }
    Ok(scan::reply(0, found))
}

/// Returns the matching keys of the selected database, in order.
fn list(cx: &mut Context<'_>, pattern: Bytes) -> Outcome<Vec<Bytes>> {
    cx.session.check_pattern(&pattern)?;
    let search = Search {
        database: cx.session.database,
        pattern,
    };
    let Some((_, listed)) = cx.session.listings.iter().find(|(done, _)| *done == search) else {
        return Err(Stop::NeedsListing(search).into());
    };
    let mut known = Vec::new();
    for (raw_key, value) in cx.state.values() {
        cx.meter.charge_for_command(0)?;
        if let Some((database, key)) = Database::of(raw_key)
            && database == search.database
            && !matches!(value, Value::Unread)
        {
            known.push((raw_key.slice_ref(key), !matches!(value, Value::Missing)));
        }
    }
    let mut keys = Vec::new();
    for (key, exists) in known {
        if cx.matches(&search.pattern, &key)? {
            keys.push((key, exists));
        }
    }
    for key in listed {
        cx.meter.charge_for_command(0)?;
        keys.push((key.clone(), true));
    }
    cx.meter
        .charge_sort(keys.len(), keys.iter().map(|(key, _)| key.len()).sum())?;
    // The workspace's entry for a key stays ahead of the listing's.
    sort::by(&mut keys, |left, right| left.0.cmp(&right.0));
    keys.dedup_by(|later, earlier| later.0 == earlier.0);
    Ok(keys
        .into_iter()
        .filter_map(|(key, exists)| exists.then_some(key))
        .collect())
}
