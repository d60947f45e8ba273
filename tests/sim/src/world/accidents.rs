//! Takes a process's data directory away, gives it a wrong one, and returns the right one (D9, M16).

use std::collections::{BTreeMap, BTreeSet};

use tinykv_env::CrashMode;
use tinykv_process::failure::Failure;
use tinykv_replica::StoreId;

use super::super::host::Volume;
use super::super::invariants::Invariants;
use super::{World, index_of};

/// The state in which a process finds its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Accident {
    /// The process does not start.
    Away,
    /// The member does not start, and another cluster takes its address.
    Displaced,
    /// The volume is not mounted. A store then starts as a new one.
    Empty,
    /// The whole directory is an older copy.
    OldCopy,
    /// This file or directory is missing.
    LostPart(&'static str),
    /// This file or directory is an older copy.
    OldPart(&'static str),
}

/// The accidents of a run.
#[derive(Debug, Default)]
pub(super) struct Accidents {
    /// The accidents that last, each with the process's right directory.
    pub(super) open: BTreeMap<StoreId, (Accident, Volume)>,
    /// The last copy of each directory, with its last start number.
    copies: BTreeMap<StoreId, (u64, Volume)>,
    /// The stores whose directory never returns.
    pub(super) lost: BTreeSet<StoreId>,
    /// The invariants of the processes on older copies. Those have broken their promises by starting, so
    /// the real invariants only show whether another process has trusted them.
    of_old_copies: Invariants,
}

impl Accidents {
    pub(super) fn has(&self, at: StoreId, accident: Accident) -> bool {
        self.open.get(&at).is_some_and(|it| it.0 == accident)
    }
}

impl World {
    /// Copies the directory of a running process, between a stop and a start.
    pub(super) fn copy_directory(&mut self, at: StoreId) -> Result<(), String> {
        let (identity, _) = self.context.identities.last_start(at).expect("it runs");
        self.stop(at, CrashMode::KeepAll);
        let volume = self.host(at).computer().volume();
        self.accidents
            .copies
            .insert(at, (identity.start_number, volume));
        self.start(at)
    }

    pub(super) fn has_copy(&self, at: StoreId) -> bool {
        self.accidents.copies.contains_key(&at)
    }

    /// Returns whether all other processes of its kind know a later start than that of a process's copy.
    pub(super) fn is_copy_known_as_old(&self, at: StoreId) -> bool {
        let is_later = |number: u64| number > self.accidents.copies[&at].0;
        if self.member_index(at).is_some() {
            let id = tinykv_raft::PeerId(at.0);
            return self.living_members().all(|it| {
                it.host.running.is_some()
                    && it
                        .state
                        .read()
                        .members()
                        .get(&id)
                        .is_some_and(|it| is_later(it.start_number))
            });
        }
        let mut others = self
            .stores
            .iter()
            .filter(|it| !it.has_left && it.host.id != at);
        others.all(|it| {
            let known = || it.host.directory().record().registrations();
            it.host.running.is_some()
                && known()
                    .starts
                    .get(&at.0)
                    .is_some_and(|it| is_later(it.number))
        })
    }

    /// Stops the processes, and then starts those that the accident leaves a directory.
    pub(super) fn strike(
        &mut self,
        processes: &[StoreId],
        accident: Accident,
    ) -> Result<(), String> {
        for at in processes.iter().copied() {
            self.context
                .trace(format_args!("accident of {at}: {accident:?}"));
            if accident == Accident::Away
                && self.setup.allows("vanish")
                && !self.context.random.chance(4)
            {
                self.vanish(at, CrashMode::DropUnsynced);
            } else {
                self.stop(at, CrashMode::DropUnsynced);
            }
            let own = self.host(at).computer().volume();
            let copy = || &self.accidents.copies[&at].1;
            let wrong = match accident {
                Accident::Away | Accident::Displaced | Accident::Empty => own.clone(),
                Accident::OldCopy => copy().clone(),
                Accident::LostPart(part) => own.clone().with_part(part, &Volume::default()),
                Accident::OldPart(part) => own.clone().with_part(part, copy()),
            };
            self.host(at).computer().mount(&wrong);
            self.accidents.open.insert(at, (accident, own));
        }
        if accident == Accident::OldCopy {
            self.accidents.of_old_copies = Invariants::default();
        }
        for at in processes.iter().copied() {
            match (accident, self.member_index(at)) {
                (Accident::Displaced, Some(index)) => self.members[index].is_displaced = true,
                (Accident::Away | Accident::Displaced, _) => {}
                // A member with `--join` never founds a group.
                (Accident::Empty, Some(index)) if self.members[index].initial_cluster.is_none() => {
                }
                (Accident::Empty, Some(index)) => self.start_empty(index)?,
                (Accident::Empty, None) => self.replace_store(at)?,
                (Accident::OldCopy | Accident::LostPart("PLACEMENT"), _) => {
                    self.context.identities.forget_mark(at);
                    self.start(at)?;
                }
                (Accident::LostPart(_) | Accident::OldPart(_), _) => self.start(at)?,
            }
        }
        Ok(())
    }

    /// Returns the right directory to each process, and starts it.
    pub(super) fn remedy(&mut self, processes: &[StoreId]) -> Result<(), String> {
        let ended: Vec<_> = processes
            .iter()
            .filter_map(|at| self.accidents.open.remove_entry(at))
            .collect();
        for (at, (accident, own)) in &ended {
            self.context
                .trace(format_args!("{at} gets its directory back"));
            self.stop(*at, CrashMode::KeepAll);
            let computer = self.host(*at).computer();
            match accident {
                Accident::LostPart(part) | Accident::OldPart(part) => {
                    computer.mount(&computer.volume().with_part(part, own))
                }
                _ => computer.mount(own),
            }
            if *accident == Accident::OldCopy {
                self.context.identities.forget_mark(*at);
            }
            self.set_has_left(*at, false);
            if let Some(index) = self.member_index(*at) {
                self.members[index].is_displaced = false;
            }
        }
        ended.into_iter().try_for_each(|(at, _)| self.start(at))
    }

    /// Destroys the right directory of a store that has an accident.
    pub(super) fn discard(&mut self, at: StoreId) {
        if self.accidents.open.remove(&at).is_some() {
            self.context.trace(format_args!("store {at} is lost"));
            self.set_has_left(at, true);
            self.stop_permanently(at);
            self.context.invariants.on_restart(at);
            self.accidents.lost.insert(at);
        }
    }

    /// Handles a process's refusal to start, which needs an accident as its reason.
    pub(super) fn on_refusal(&mut self, at: StoreId, failure: &Failure) -> Result<(), String> {
        if !self.accidents.open.contains_key(&at) {
            return Err(format!("D9: process {at} refuses to start: {failure}"));
        }
        self.context
            .trace(format_args!("{at} refuses to start: {failure}"));
        self.context.report.probe("directory_refused");
        self.set_has_left(at, true);
        self.stop(at, CrashMode::KeepAll);
        Ok(())
    }

    /// Ends the accident of a process that runs without the missing part, and so does not need it.
    pub(super) fn on_started(&mut self, at: StoreId) {
        if matches!(
            self.accidents.open.get(&at),
            Some((Accident::LostPart(_), _))
        ) && self.host(at).is_running()
        {
            self.accidents.open.remove(&at);
        }
    }

    /// Exchanges the invariants if the process runs on an older copy. Call this before and after its work.
    pub(super) fn exchange_invariants(&mut self, at: StoreId) {
        if self.accidents.has(at, Accident::OldCopy) {
            let (real, other) = (
                &mut self.context.invariants,
                &mut self.accidents.of_old_copies,
            );
            std::mem::swap(real, other);
            std::mem::swap(&mut real.placement, &mut other.placement);
        }
    }

    fn set_has_left(&mut self, at: StoreId, has_left: bool) {
        match self.member_index(at) {
            Some(index) => self.members[index].has_left = has_left,
            None => self.stores[index_of(at)].has_left = has_left,
        }
    }
}
