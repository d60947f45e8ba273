//! Checks that multi-key operations took effect at a single instant.
//!
//! Linearizability covers each key separately. A scan's reads of one region, and a batch's puts
//! within one region, also promise atomicity. The conditions checked here are necessary, not
//! sufficient.
//!
//! * A value can exist from the start of its write until the end of the first write that started
//!   after its own write ended. The spans of all values that a scan returns from one region must
//!   share an instant.
//! * A scan that sees one value of a batch must not see, at another key of the batch, a value that
//!   certainly predates the batch.

use std::collections::BTreeMap;

use super::history::{Action, Operation, Outcome, Value};

/// Checks all operations that claim to have taken effect together.
///
/// # Errors
/// Returns a description of the first torn scan.
pub(super) fn check(history: &[Operation]) -> Result<(), String> {
    let writes = Writes::of(history);
    for reads in group_operations(history, |action| *action == Action::Get) {
        let torn = if writes.can_coexist(&reads) {
            writes.find_torn_batch(&reads)
        } else {
            Some("its values were never there at the same time".to_owned())
        };
        if let Some(why) = torn {
            let shown = reads.iter().map(|read| (&read.key, value_read(read)));
            return Err(format!(
                "a scan of client {} from {} to {} is torn, {why}: {:?}",
                reads[0].client,
                reads[0].begin,
                reads[0].end,
                shown.collect::<Vec<_>>()
            ));
        }
    }
    Ok(())
}

/// Groups the matching operations by client and `at_once` number.
fn group_operations(history: &[Operation], is: impl Fn(&Action) -> bool) -> Vec<Vec<&Operation>> {
    let mut groups: BTreeMap<(u64, u64), Vec<&Operation>> = BTreeMap::new();
    for operation in history.iter().filter(|it| is(&it.action)) {
        if let Some(number) = operation.at_once {
            let group = groups.entry((operation.client, number)).or_default();
            group.push(operation);
        }
    }
    groups.into_values().collect()
}

fn value_read(read: &Operation) -> Option<&Value> {
    match &read.outcome {
        Outcome::Found(found) => found.as_ref(),
        _ => None,
    }
}

/// All writes to registers.
struct Writes<'a> {
    /// The operation that wrote each key and value.
    writers: BTreeMap<(&'a str, &'a str), &'a Operation>,
    /// The start and end times of each key's effective writes.
    effective: BTreeMap<&'a str, Vec<(u64, u64)>>,
    /// The end times of each key's deletions. An open deletion may take effect at any time.
    deletions: BTreeMap<&'a str, Vec<u64>>,
    /// The puts of each batch, by key.
    batches: BTreeMap<(u64, u64), BTreeMap<&'a str, &'a Operation>>,
}

impl<'a> Writes<'a> {
    fn of(history: &'a [Operation]) -> Writes<'a> {
        let mut writes = Writes {
            writers: BTreeMap::new(),
            effective: BTreeMap::new(),
            deletions: BTreeMap::new(),
            batches: BTreeMap::new(),
        };
        for operation in history {
            let key = operation.key.as_str();
            match &operation.action {
                _ if operation.outcome == Outcome::DefinitelyNot => continue,
                Action::Put(new) | Action::CompareAndSwap { new, .. } => {
                    writes.writers.insert((key, new), operation);
                }
                Action::Delete => {
                    let end = match operation.outcome {
                        Outcome::Unknown => u64::MAX,
                        _ => operation.end,
                    };
                    writes.deletions.entry(key).or_default().push(end);
                }
                // The content of a list or counter already reveals the order of its operations.
                Action::Get | Action::Append(_) | Action::Increment(_) => continue,
            }
            if took_effect(operation) {
                let times = (operation.begin, operation.end);
                writes.effective.entry(key).or_default().push(times);
            }
        }
        for batch in group_operations(history, |action| matches!(action, Action::Put(_))) {
            let number = batch[0].at_once.unwrap_or_default();
            let keys = batch.iter().map(|put| (put.key.as_str(), *put));
            let id = (batch[0].client, number);
            writes.batches.insert(id, keys.collect());
        }
        writes
    }

    /// Returns whether all values read can have coexisted at some instant during the reads.
    fn can_coexist(&self, reads: &[&Operation]) -> bool {
        let (mut first, mut last) = (reads[0].begin, reads[0].end);
        for read in reads {
            let (from, upto) = self.visible_interval(&read.key, value_read(read));
            (first, last) = (first.max(from), last.min(upto));
        }
        first <= last
    }

    /// Returns the widest interval in which the key can have held the value.
    fn visible_interval(&self, key: &str, value: Option<&Value>) -> (u64, u64) {
        let (from, written_until) = match value {
            None if self.deletions.contains_key(key) => return (0, u64::MAX),
            None => (0, 0),
            Some(value) => match self.writers.get(&(key, value.as_str())) {
                // The per-key check detects values that were never written.
                None => return (0, u64::MAX),
                Some(write) if write.outcome == Outcome::Unknown => return (write.begin, u64::MAX),
                Some(write) => (write.begin, write.end),
            },
        };
        let later = self.effective.get(key).into_iter().flatten();
        let overwritten = later
            .filter(|(begin, _)| *begin > written_until)
            .map(|(_, end)| *end)
            .min();
        (from, overwritten.unwrap_or(u64::MAX))
    }

    /// Describes a partially visible batch: the reads saw its value at one key, and an older value
    /// at another.
    fn find_torn_batch(&self, reads: &[&Operation]) -> Option<String> {
        reads.iter().find_map(|read| {
            let write = self
                .writers
                .get(&(read.key.as_str(), value_read(read)?.as_str()))?;
            let batch = self.batches.get(&(write.client, write.at_once?))?;
            let missing = reads.iter().find(|other| {
                let put = batch.get(other.key.as_str());
                put.is_some_and(|put| self.predates(&other.key, value_read(other), put.begin))
            })?;
            let (one, other) = (&read.key, &missing.key);
            Some(format!(
                "it shows half a batch, {one} with it and {other} without"
            ))
        })
    }

    /// Returns whether the value read certainly predates a write that started at `begin`, and so
    /// cannot be visible after that write took effect.
    fn predates(&self, key: &str, value: Option<&Value>, begin: u64) -> bool {
        match value {
            None => {
                let mut deletions = self.deletions.get(key).into_iter().flatten();
                deletions.all(|end| *end < begin)
            }
            Some(value) => {
                let writer = self.writers.get(&(key, value.as_str()));
                writer.is_some_and(|write| took_effect(write) && write.end < begin)
            }
        }
    }
}

fn took_effect(operation: &Operation) -> bool {
    match (&operation.action, &operation.outcome) {
        (Action::Put(_) | Action::Delete, Outcome::Done) => true,
        (Action::CompareAndSwap { .. }, Outcome::Swapped { swapped, .. }) => *swapped,
        _ => false,
    }
}
