//! `export --data-dir`: exports the records of a stopped store, even a damaged one.

use std::ops::ControlFlow;
use std::path::Path;

use serde::Serialize;
use tinykv_offline::{Damage, OfflineError, StoppedStore};

use super::{Batches, CopyError, Exported, RAW_LEFT_OUT, TRANSACTIONAL_LEFT_OUT};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::{self, Output};
use crate::records::Moment;
use crate::text::Format;

/// The summary of an export from a stopped store.
#[derive(Debug, Serialize)]
struct Summary {
    #[serde(flatten)]
    exported: Exported,
    /// Number of regions with a replica on the store.
    regions: usize,
    /// Number of exported log entries that are not known to be committed.
    uncertain_entries: u64,
    /// The damaged locations, where data is or may be missing.
    damage: Vec<Place>,
}

#[derive(Debug, Serialize)]
struct Place {
    file: String,
    offset: u64,
    what: String,
    /// The first and last key of the affected range, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<[String; 2]>,
}

impl Place {
    fn new(damage: Damage, format: Format) -> Place {
        let key = |key: &[u8]| String::from_utf8_lossy(&format.print(key)).into_owned();
        Place {
            file: damage.path.display().to_string(),
            offset: damage.offset,
            what: damage.what,
            keys: damage.keys.map(|(first, last)| [key(&first), key(&last)]),
        }
    }

    fn sentence(&self) -> String {
        let which = match &self.keys {
            None => "some records may be missing or outdated".to_owned(),
            Some([first, last]) => {
                let quoted = |key: &str, none: &str| match key {
                    "" => none.to_owned(),
                    key => format!("`{key}`"),
                };
                let (first, last) = (quoted(first, "the first key"), quoted(last, "the last key"));
                format!("records from {first} to {last} may be missing")
            }
        };
        format!(
            "{}, byte {}: {}; {which}",
            self.file, self.offset, self.what
        )
    }
}

/// Opens the directory of a stopped store.
pub(super) fn open(dir: &Path) -> Result<StoppedStore, Failure> {
    StoppedStore::open(dir).map_err(|error| Failure::Refused(error.to_string()))
}

/// Writes the raw or the transactional keys of a range, and reports what else the store holds.
pub(super) fn copy(
    store: &StoppedStore,
    (lower, upper): (&[u8], &[u8]),
    is_transactional: bool,
    mut batches: Batches<'_>,
) -> Result<Exported, CopyError> {
    let failed = |error: OfflineError| CopyError::Read(Failure::Refused(error.to_string()));
    let mut add = |key: &[u8], value: &[u8], expires_at: Option<u64>| match batches.add(
        key,
        value,
        expires_at.map(Moment::new),
    ) {
        Ok(()) => ControlFlow::Continue(()),
        Err(error) => ControlFlow::Break(error),
    };
    let mut left_out = Vec::new();
    let read = if is_transactional {
        let raw = store.read(lower, upper, |_, _, _| ControlFlow::Break(()));
        left_out.extend(
            raw.map_err(failed)?
                .is_break()
                .then(|| RAW_LEFT_OUT.to_owned()),
        );
        store.read_transactional(lower, upper, |key, value| add(key, value, None))
    } else {
        let other = store.read_transactional(lower, upper, |_, _| ControlFlow::Break(()));
        let exists = other.map_err(failed)? != ControlFlow::Continue(0);
        left_out.extend(exists.then(|| TRANSACTIONAL_LEFT_OUT.to_owned()));
        let read = store.read(lower, upper, |key, value, at| add(key, value, at));
        read.map(|flow| flow.map_continue(|()| 0))
    };
    match read.map_err(failed)? {
        ControlFlow::Break(error) => return Err(error),
        ControlFlow::Continue(0) => {}
        ControlFlow::Continue(undecided) => left_out.push(format!(
            "changes of transactions whose outcome this store does not know: {undecided}; these keys \
             have their previous values"
        )),
    }
    if store.has_keyspace_raw_keys().map_err(failed)? {
        left_out.push(
            "the raw keys of keyspaces; `tinykv-ctl recover` makes them readable again".to_owned(),
        );
    }
    Ok(Exported {
        left_out,
        ..batches.finish()?
    })
}

/// Prints the summary and any damage. Fails with exit code 1 if there is damage.
pub(super) fn conclude(
    store: &StoppedStore,
    exported: Exported,
    sentence: &str,
    global: &Global,
    to_file: bool,
) -> Result<(), Failure> {
    let damage = store.damage().into_iter();
    let summary = Summary {
        exported,
        regions: store.regions(),
        uncertain_entries: store.uncertain_entries(),
        damage: damage
            .map(|damage| Place::new(damage, global.format))
            .collect(),
    };
    if global.output() == Output::Json && to_file {
        output::json(&summary);
    } else {
        for place in &summary.damage {
            eprintln!("damaged: {}", place.sentence());
        }
        eprintln!("exported {sentence}, of {} regions", summary.regions);
        if summary.uncertain_entries > 0 {
            eprintln!(
                "the last {} log entries are included, though this store alone cannot tell whether \
                 they were committed",
                summary.uncertain_entries
            );
        }
    }
    match summary.damage.is_empty() {
        true => Ok(()),
        false => Err(Failure::Quiet),
    }
}
