//! Who may speak: the checks of a hello (M12).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tinykv_proto::peer::Hello;
use tinykv_replica::StoreId;

use super::refusal::Refused;
use super::{Destination, WIRE_VERSION};
use crate::identity::{Identity, Start, Starts};

/// The stores that have spoken to this process, with the newest start seen of each.
#[derive(Debug, Default)]
pub struct Roster {
    seen: Mutex<BTreeMap<StoreId, Seen>>,
}

#[derive(Debug)]
struct Seen {
    incarnation: u64,
    start: Start,
    /// How many starts were seen before.
    turn: Arc<AtomicU64>,
}

/// A store that passed the checks. It may speak until another start of it shows up.
#[derive(Clone, Debug)]
pub struct Guest {
    /// Who it is.
    pub store: StoreId,
    turn: u64,
    newest: Arc<AtomicU64>,
}

/// What a hello that passed has shown.
#[derive(Debug)]
pub enum Admitted {
    /// A store that was not heard before, or that speaks again.
    Known(Guest),
    /// The store was started anew since it last spoke.
    Restarted(Guest),
}

impl Guest {
    /// Whether no other start of the store was let in since.
    pub fn is_current(&self) -> bool {
        self.newest.load(Ordering::Acquire) == self.turn
    }
}

impl Roster {
    /// Checks a hello against who we are, what is registered about the sender, and what was seen
    /// of it before.
    ///
    /// # Errors
    /// The sentence that the refused sender is told.
    pub fn admit(
        &self,
        here: &Identity,
        hello: &Hello,
        registered: Option<&Destination>,
    ) -> Result<Admitted, Refused> {
        let from = StoreId(hello.from);
        if hello.version != WIRE_VERSION {
            let version = hello.version;
            return Err(Refused::Version { from, version });
        }
        if hello.cluster_id != here.cluster_id {
            return Err(Refused::OtherCluster {
                from,
                cluster: hello.cluster_id,
                here: here.cluster_id,
            });
        }
        if hello.to != here.member_id
            || (hello.to_incarnation != 0 && hello.to_incarnation != here.incarnation)
        {
            return Err(Refused::OtherStore {
                from,
                to: StoreId(hello.to),
                to_incarnation: hello.to_incarnation,
                here: StoreId(here.member_id),
                incarnation: here.incarnation,
            });
        }
        if hello.from == here.member_id {
            return Err(Refused::Impostor { here: from });
        }
        let starts = Starts::from_proto(&hello.from_starts);
        let start = Start {
            number: hello.from_start_number,
            process: starts.last().process,
        };
        let mut is_registered = false;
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
            is_registered = known.process != 0 && known == start;
        }
        self.remember(hello, start, &starts, is_registered)
    }

    /// Of two copies of a directory the one that was heard first goes on, until the registered one comes:
    /// while placement is away nobody can tell which is which.
    fn remember(
        &self,
        hello: &Hello,
        start: Start,
        starts: &Starts,
        is_registered: bool,
    ) -> Result<Admitted, Refused> {
        let store = StoreId(hello.from);
        let mut seen = self.seen.lock();
        let mut restarted = false;
        let known = seen.entry(store).or_insert_with(|| Seen {
            incarnation: hello.from_incarnation,
            start,
            turn: Arc::default(),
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
            known.turn.fetch_add(1, Ordering::Release);
        }
        let guest = Guest {
            store,
            turn: known.turn.load(Ordering::Acquire),
            newest: Arc::clone(&known.turn),
        };
        Ok(match restarted {
            true => Admitted::Restarted(guest),
            false => Admitted::Known(guest),
        })
    }
}

/// Where a store that passed the checks is reached, by its own hello; nothing if it is registered.
pub fn destination_of(hello: &Hello, registered: Option<&Destination>) -> Option<Destination> {
    let is_new = registered.is_none() && !hello.from_address.is_empty();
    is_new.then(|| Destination {
        address: hello.from_address.clone(),
        incarnation: Some(hello.from_incarnation),
        start_number: Some(hello.from_start_number),
        process: Starts::from_proto(&hello.from_starts).last().process,
    })
}

fn outdated_directory(hello: &Hello) -> Refused {
    Refused::Outdated {
        from: StoreId(hello.from),
        incarnation: hello.from_incarnation,
        start_number: hello.from_start_number,
    }
}

#[cfg(test)]
mod tests;
