//! The writes of all applied entries with their times, and the state of each cut.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tinykv_archive::ranges::Positions;
use tinykv_command::archive::{Action, EngineWrite, LogPosition};
use tinykv_command::value::PlacementTime;
use tinykv_command::{Command, Operation};
use tinykv_keys::engine::Kind;
use tinykv_machine::apply::{MachineState, is_obsolete};
use tinykv_machine::{archive, probe};
use tinykv_proto::archive::Cut;
use tinykv_raft::{GroupId, LogIndex};
use tinykv_replica::{ObservedEntry, Proposal, Write};
use tinykv_transaction::Timestamp;

use crate::observed_machine::ADDED_OBSERVATIONS;

/// The data of a cluster, by engine key.
#[derive(Clone, Debug, Default)]
pub(super) struct Data(BTreeMap<Bytes, Bytes>);

/// The history of one cluster.
#[derive(Default)]
pub(crate) struct Ledger {
    /// The time at which each command was first proposed.
    proposed: BTreeMap<(GroupId, Bytes), Duration>,
    applied: BTreeSet<(GroupId, LogIndex)>,
    /// The entries that changed data, in the order in which any replica first applied them.
    entries: Vec<Entry>,
    /// The data of each cut, by timestamp.
    cuts: BTreeMap<u64, Data>,
    /// The times at which the round of each cut began and ended, by timestamp.
    rounds: BTreeMap<u64, [Duration; 2]>,
    /// The series in which regions were last closed to clients.
    closed_in: Option<u64>,
    /// The data at the instant at which the first region opened again.
    pub(super) promoted: Option<Data>,
}

#[derive(Debug)]
struct Entry {
    began: Duration,
    visible: Duration,
    /// The anchor and position of its record, if it has one.
    recorded: Option<(Bytes, LogPosition)>,
    writes: Vec<EngineWrite>,
}

impl Data {
    pub(super) fn apply<'a>(&mut self, writes: impl IntoIterator<Item = &'a EngineWrite>) {
        for write in writes {
            match write {
                EngineWrite::Put(key, value) => drop(self.0.insert(key.clone(), value.clone())),
                EngineWrite::Delete(key) => drop(self.0.remove(key)),
                EngineWrite::DeleteRange(start, end) => {
                    self.0.retain(|key, _| key < start || end <= key)
                }
                EngineWrite::Table(_) => panic!("an archive holds no tables"),
            }
        }
    }
}

impl Ledger {
    pub(crate) fn on_proposed(&mut self, now: Duration, proposal: &Proposal) {
        self.proposed
            .entry((proposal.group, proposal.command.body()))
            .or_insert(now);
    }

    pub(crate) fn on_applied(&mut self, now: Duration, observed: &ObservedEntry) {
        let command = observed.events.iter().rev().nth(ADDED_OBSERVATIONS - 1);
        let Some(command) =
            command.filter(|_| self.applied.insert((observed.group, observed.entry.index)))
        else {
            return;
        };
        let mut entry = Entry {
            began: self.proposed[&(observed.group, command.key.clone())],
            visible: now,
            recorded: None,
            writes: Vec::new(),
        };
        let is_data = |key: &[u8]| Kind::of(key).is_some_and(|it| it != Kind::Receipt);
        for write in observed.writes.iter().cloned() {
            match write {
                Write::Put(key, _) if archive::is_record(&key) => {
                    entry.recorded = Some((archive::anchor_of(&key), archive::position_of(&key)))
                }
                Write::Put(key, value) if is_data(&key) => {
                    entry.writes.push(EngineWrite::Put(key, value))
                }
                Write::Delete(key) if is_data(&key) => entry.writes.push(EngineWrite::Delete(key)),
                Write::DeleteRange(it) if is_data(&it.start) => entry
                    .writes
                    .push(EngineWrite::DeleteRange(it.start, it.end)),
                Write::Ingest(table) => entry.writes.extend(
                    table
                        .pairs()
                        .expect("it was checked")
                        .into_iter()
                        .map(|(key, value)| EngineWrite::Put(key, value)),
                ),
                _ => {}
            }
        }
        if let Operation::Archive(command) = Command::decode(&command.key)
            .expect("it was applied")
            .operation
        {
            assert!(
                self.promoted.is_none() || entry.writes.is_empty(),
                "B7: {command:?} changes a promoted cluster"
            );
            match command.action {
                Action::Enter { mode, .. } if mode.is_closed() => {
                    self.closed_in = self.closed_in.max(Some(command.series.0))
                }
                Action::Enter { .. }
                    if self.promoted.is_none()
                        && self.closed_in.is_some_and(|it| it < command.series.0) =>
                {
                    self.promoted
                        .get_or_insert_default()
                        .apply(self.entries.iter().flat_map(|it| &it.writes));
                }
                _ => {}
            }
        }
        self.entries
            .extend(Some(entry).filter(|it| !it.writes.is_empty()));
    }

    /// Checks a cut with the times at which its round began and ended, and records its data.
    pub(super) fn on_cut(&mut self, round: [Duration; 2], cut: &Cut, positions: &Positions) {
        let [began, _] = *self.rounds.entry(cut.timestamp).or_insert(round);
        let (included, missing): (Vec<_>, Vec<_>) =
            self.entries.iter().partition(|it| match &it.recorded {
                Some((anchor, position)) => Some(*position) <= positions.at(anchor),
                None => it.visible < began,
            });
        if let Some(missing) = missing.first() {
            assert!(
                began <= missing.visible,
                "B5: the cut of {began:?} lacks {missing:?}"
            );
            let later = included.iter().find(|it| missing.visible < it.began);
            assert!(
                later.is_none(),
                "B6: the cut of {began:?} has {later:?}, but lacks {missing:?}"
            );
        }
        self.cuts
            .entry(cut.timestamp)
            .or_default()
            .apply(included.iter().flat_map(|it| &it.writes));
        probe::hit("cut_checked");
    }

    /// Returns the times at which the round of a cut began and ended.
    pub(crate) fn round(&self, cut: &Cut) -> [Duration; 2] {
        self.rounds[&cut.timestamp]
    }

    /// Returns whether a write has become visible between two times.
    pub(crate) fn has_write_between(&self, from: Duration, to: Duration) -> bool {
        self.entries
            .iter()
            .any(|it| from < it.visible && it.visible < to)
    }

    /// Adds the cuts of the history that a rollback has undone.
    pub(crate) fn add_cuts_of(&mut self, undone: &Ledger) {
        self.cuts.extend(undone.cuts.clone());
        self.rounds.extend(undone.rounds.clone());
    }

    /// Checks that some data is that of a cut, apart from garbage. `subject` begins the message.
    pub(super) fn check_equal(&self, cut: &Cut, found: &Data, subject: &str) {
        let (wanted, marks) = (
            &self.cuts[&cut.timestamp],
            cut.watermarks.unwrap_or_default(),
        );
        let state = MachineState {
            time: PlacementTime(marks.time_ms),
            safe_point: Timestamp(marks.safe_point),
            ..MachineState::default()
        };
        for key in wanted.0.keys().chain(found.0.keys()) {
            let [wanted, found] = [wanted, found].map(|it| {
                it.0.get(key)
                    .filter(|value| !is_obsolete(key, value, || Some(state)))
            });
            assert!(
                found == wanted,
                "{subject} differs from {cut:?} at {key:?}: {found:?}, not {wanted:?}"
            );
        }
    }
}
