//! Validates the hello of each incoming stream (M12).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tinykv_mutants::{Mutant, planted};
use tinykv_process::identity::{Identity, Registrations, Start, StartHistory};
use tinykv_proto::peer::Hello;
use tinykv_replica::StoreId;

use super::refusal::Rejection;
use super::version::WIRE_VERSION_MIN;
use super::{Destination, WIRE_VERSION};

/// The stores that have connected to this process, each with its newest known start.
#[derive(Debug, Default)]
pub struct StoreRegistry {
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    stores: BTreeMap<StoreId, KnownStore>,
    /// Placement's decisions, which hold while it is unavailable too.
    registrations: Arc<Registrations>,
}

#[derive(Debug)]
struct KnownStore {
    incarnation: u64,
    start: Start,
    /// The number of earlier starts seen for this store.
    generation: Arc<AtomicU64>,
}

/// A store that passed the hello checks. It may send until another start of it is admitted.
#[derive(Clone, Debug)]
pub struct AdmittedStore {
    /// The store's id.
    pub store: StoreId,
    generation: u64,
    newest: Arc<AtomicU64>,
}

/// The result of an accepted hello.
#[derive(Debug)]
pub enum HelloOutcome {
    /// The store connected for the first time, or reconnected without restarting.
    Known(AdmittedStore),
    /// The store has restarted since its last hello.
    Restarted(AdmittedStore),
}

impl AdmittedStore {
    /// Returns whether this is still the most recently admitted start of the store.
    pub fn is_current(&self) -> bool {
        self.newest.load(Ordering::Acquire) == self.generation
    }
}

impl StoreRegistry {
    /// Enforces placement's decisions from now on, also on the streams that are open.
    pub fn set_registrations(&self, registrations: Arc<Registrations>) {
        let mut known = self.known.lock();
        for (store, seen) in &known.stores {
            let registered = registrations.starts.get(&store.0);
            if registrations.departed.contains(&store.0)
                || registered.is_some_and(|it| is_superseded(seen.start, *it))
            {
                seen.generation.fetch_add(1, Ordering::Release);
            }
        }
        known.registrations = registrations;
    }

    /// Checks a hello against this process's identity, the sender's registration, and the sender's
    /// earlier hellos.
    ///
    /// # Errors
    /// The reason for the rejection, which is returned to the sender.
    pub fn admit(
        &self,
        here: &Identity,
        hello: &Hello,
        registered: Option<&Destination>,
    ) -> Result<HelloOutcome, Rejection> {
        let from = StoreId(hello.from);
        if !(WIRE_VERSION_MIN..=WIRE_VERSION).contains(&hello.version) {
            let version = hello.version;
            return Err(Rejection::Version { from, version });
        }
        if hello.cluster_id != here.cluster_id {
            return Err(Rejection::OtherCluster {
                from,
                cluster: hello.cluster_id,
                here: here.cluster_id,
            });
        }
        if hello.to != here.member_id
            || (hello.to_incarnation != 0 && hello.to_incarnation != here.incarnation)
        {
            return Err(Rejection::OtherStore {
                from,
                to: StoreId(hello.to),
                to_incarnation: hello.to_incarnation,
                here: StoreId(here.member_id),
                incarnation: here.incarnation,
            });
        }
        if hello.from == here.member_id {
            return Err(Rejection::Impostor { here: from });
        }
        let starts = StartHistory::from_proto(&hello.from_starts);
        let start = Start {
            number: hello.from_start_number,
            process: starts.last().process,
        };
        let mut known = self.known.lock();
        if known.registrations.departed.contains(&from.0) && !planted(Mutant::DepartedStoreAdmitted)
        {
            return Err(Rejection::Departed { from });
        }
        let saved = known
            .registrations
            .starts
            .get(&from.0)
            .copied()
            .filter(|_| !planted(Mutant::OldCopyAdmitted));
        if let Some(saved) = saved.filter(|it| start.number < it.number || !starts.follows(*it)) {
            let start_number = saved.number;
            return Err(Rejection::OldCopy { from, start_number });
        }
        let mut is_registered = start.process != 0 && saved == Some(start);
        if let Some(registered) = registered {
            let known = Start {
                number: registered.start_number.unwrap_or(0),
                process: registered.process,
            };
            let foreign = registered
                .incarnation
                .is_some_and(|incarnation| incarnation != hello.from_incarnation);
            if foreign || start.number < known.number || !starts.follows(known) {
                return Err(outdated_directory(hello));
            }
            is_registered |= known.process != 0 && known == start;
        }
        known.record_start(hello, start, &starts, is_registered)
    }
}

impl Known {
    /// Records a sender's start. Of two copies of a directory, the first to connect is accepted
    /// until the registered one connects. They cannot be distinguished while placement is
    /// unavailable.
    fn record_start(
        &mut self,
        hello: &Hello,
        start: Start,
        starts: &StartHistory,
        is_registered: bool,
    ) -> Result<HelloOutcome, Rejection> {
        let store = StoreId(hello.from);
        let mut restarted = false;
        let known = self.stores.entry(store).or_insert_with(|| KnownStore {
            incarnation: hello.from_incarnation,
            start,
            generation: Arc::default(),
        });
        if known.incarnation != hello.from_incarnation {
            return Err(outdated_directory(hello));
        }
        if known.start != start {
            let is_later = start.number > known.start.number && starts.follows(known.start);
            if !is_later && !is_registered {
                return Err(outdated_directory(hello));
            }
            restarted = true;
            known.start = start;
            known.generation.fetch_add(1, Ordering::Release);
        }
        let guest = AdmittedStore {
            store,
            generation: known.generation.load(Ordering::Acquire),
            newest: Arc::clone(&known.generation),
        };
        Ok(if restarted {
            HelloOutcome::Restarted(guest)
        } else {
            HelloOutcome::Known(guest)
        })
    }
}

/// Returns the destination that an admitted store announces in its hello, or `None` if the store is
/// known at that address or announces none.
pub fn destination_of(hello: &Hello, registered: Option<&Destination>) -> Option<Destination> {
    let is_new = registered.is_none_or(|it| it.address != hello.from_address)
        && !hello.from_address.is_empty();
    is_new.then(|| Destination {
        address: hello.from_address.clone(),
        incarnation: Some(hello.from_incarnation),
        start_number: Some(hello.from_start_number),
        process: StartHistory::from_proto(&hello.from_starts).last().process,
    })
}

/// Returns whether `seen` is an earlier start than `registered`, or one on another copy.
fn is_superseded(seen: Start, registered: Start) -> bool {
    let is_other = seen.process != registered.process && seen.process.min(registered.process) != 0;
    seen.number < registered.number || (seen.number == registered.number && is_other)
}

fn outdated_directory(hello: &Hello) -> Rejection {
    Rejection::Outdated {
        from: StoreId(hello.from),
        incarnation: hello.from_incarnation,
        start_number: hello.from_start_number,
    }
}

#[cfg(test)]
mod tests;
