//! `export --data-dir`: exports the records of a stopped store, even a damaged one.

use std::ops::ControlFlow;
use std::path::Path;

use serde::Serialize;
use tinykv_command::value::StoredValue;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::key_kind::KeyKind;
use tinykv_console::output::{self, Output};
use tinykv_offline::{Damage, OfflineError, StoppedStore};
use tinykv_records::UtcTime;
use tinykv_records::text::{Format, escaped};
use tinykv_types::portable::{Chunk, convert_expiries};

use super::raw::Destination;
use super::{BatchWriter, CopyError, ExportSummary, RAW_LEFT_OUT, TRANSACTIONAL_LEFT_OUT};

/// Maximum number of damaged collections that are named.
const LISTED_COLLECTIONS_MAX: u64 = 100;

/// The summary of an export from a stopped store.
#[derive(Debug, Serialize)]
struct Summary {
    #[serde(flatten)]
    exported: ExportSummary,
    /// Number of regions with a replica on the store.
    regions: usize,
    /// Number of exported log entries that are not known to be committed.
    uncertain_entries: u64,
    /// The damaged locations, where data is or may be missing.
    damage: Vec<DamageLocation>,
}

#[derive(Debug, Serialize)]
struct DamageLocation {
    file: String,
    offset: u64,
    what: String,
    /// The first and last key of the affected range, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<[String; 2]>,
}

impl DamageLocation {
    fn new(damage: Damage, format: Format) -> DamageLocation {
        let key = |key: &[u8]| String::from_utf8_lossy_owned(format.print(key));
        DamageLocation {
            file: damage.path.display().to_string(),
            offset: damage.offset,
            what: damage.what,
            keys: damage.keys.map(|(first, last)| [key(&first), key(&last)]),
        }
    }

    fn describe(&self) -> String {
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
    lower: &[u8],
    upper: &[u8],
    kind: &KeyKind,
    mut batches: BatchWriter<'_>,
) -> Result<ExportSummary, CopyError> {
    let flow =
        |added: Result<(), CopyError>| added.map_or_else(ControlFlow::Break, ControlFlow::Continue);
    let mut damaged_collections = 0;
    let mut left_out = Vec::new();
    let read = if kind.txn {
        let raw = store.read(lower, upper, |_, _| ControlFlow::Break(()));
        left_out.extend(
            raw.map_err(copy_error)?
                .is_break()
                .then(|| RAW_LEFT_OUT.to_owned()),
        );
        store.read_transactional(lower, upper, |key, value| {
            flow(batches.add(key, value, None))
        })
    } else {
        let other = store.read_transactional(lower, upper, |_, _| ControlFlow::Break(()));
        let exists = other.map_err(copy_error)? != ControlFlow::Continue(0);
        if exists && !kind.raw {
            return Err(CopyError::Read(Failure::Refused(
                "the range has transactional keys, which are separate from the raw keys: choose the \
                 kind with --raw or --txn"
                    .to_owned(),
            )));
        }
        left_out.extend(exists.then(|| TRANSACTIONAL_LEFT_OUT.to_owned()));
        let read = store.read(lower, upper, |key, value| {
            let copied = copy_value(store, key, value, &mut batches).map(|loss| {
                damaged_collections += u64::from(loss.is_some());
                left_out.extend(loss.filter(|_| damaged_collections <= LISTED_COLLECTIONS_MAX));
            });
            flow(copied)
        });
        read.map(|flow| flow.map_continue(|()| 0))
    };
    let undecided = match read.map_err(copy_error)? {
        ControlFlow::Break(error) => return Err(error),
        ControlFlow::Continue(undecided) => undecided,
    };
    if undecided > 0 {
        left_out.push(format!(
            "changes of transactions whose outcome this store does not know: {undecided}; these keys \
             have their previous values"
        ));
    }
    let has_keyspace_keys = store.has_keyspace_raw_keys().map_err(copy_error)?;
    if has_keyspace_keys {
        left_out.push(
            "the raw keys of keyspaces; `tinykv-ctl recover` makes them readable again".to_owned(),
        );
    }
    Ok(ExportSummary {
        left_out,
        damaged_collections,
        is_incomplete: damaged_collections > 0 || undecided > 0 || (has_keyspace_keys && !kind.txn),
        ..batches.finish()?
    })
}

/// Writes a raw key. Returns a description of the part of its value that is missing, if any.
fn copy_value(
    store: &StoppedStore,
    key: &[u8],
    value: &StoredValue,
    batches: &mut BatchWriter<'_>,
) -> Result<Option<String>, CopyError> {
    let expires_at = value.expires_at.map(|it| store.to_wall_time(it));
    if let Some(head) = value.paged {
        let name = format!("the string `{}`", escaped(key));
        let Some(string) = store.read_string(key, head).map_err(copy_error)? else {
            return Ok(Some(format!("{name}, which is damaged")));
        };
        batches.add(key, &string, expires_at.map(UtcTime::from))?;
        return unfinished_change(store, key, &name);
    }
    let Some(kind) = value.collection.map(|it| it.kind) else {
        batches.add(key, &value.payload, expires_at.map(UtcTime::from))?;
        return Ok(None);
    };
    let (mut offset, name) = (0, || format!("the {} `{}`", kind.name(), escaped(key)));
    while let Some(mut chunk) = store.read_chunk(key, value, offset).map_err(copy_error)? {
        let is_last = chunk.is_last;
        offset = chunk.end();
        convert_expiries(&mut chunk, &|it| store.to_wall_time(it));
        batches.add_chunk(key, chunk)?;
        if is_last {
            return unfinished_change(store, key, &name());
        }
    }
    // An empty last record keeps the file valid for an import.
    let end = Chunk {
        kind,
        expires_at,
        offset,
        is_last: true,
        elements: Vec::new(),
    };
    batches.add_chunk(key, end)?;
    Ok(Some(format!(
        "{} from element {offset} on, which is damaged",
        name()
    )))
}

/// Describes the change that a transaction was making to a key's pages, if any.
fn unfinished_change(
    store: &StoppedStore,
    key: &[u8],
    name: &str,
) -> Result<Option<String>, CopyError> {
    let is_changing = store.is_changing(key).map_err(copy_error)?;
    Ok(is_changing.then(|| format!("all or part of an unfinished change to {name}")))
}

fn copy_error(error: OfflineError) -> CopyError {
    CopyError::Read(Failure::Refused(error.to_string()))
}

/// Prints the summary and any damage. Fails with exit code 1 if keys may be missing or outdated.
pub(super) fn print_summary(
    store: &StoppedStore,
    exported: ExportSummary,
    sentence: &str,
    global: &Global,
    to_file: bool,
) -> Result<(), Failure> {
    let damage = store.damage().into_iter();
    let summary = Summary {
        exported,
        regions: store.region_count(),
        uncertain_entries: store.uncertain_entries(),
        damage: damage
            .map(|damage| DamageLocation::new(damage, global.format))
            .collect(),
    };
    if global.output() == Output::Json && to_file {
        output::print_json(&summary);
    } else {
        for place in &summary.damage {
            eprintln!("damaged: {}", place.describe());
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
    if summary.damage.is_empty() && !summary.exported.is_incomplete {
        Ok(())
    } else {
        Err(Failure::Quiet)
    }
}
