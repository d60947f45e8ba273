//! A region: its data, its log, and what its leader keeps in memory.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use tinykv_keys::engine::{self, Kind};
use tinykv_transaction::answer::{Answer, Refusal};
use tinykv_transaction::command::Prewrite;
use tinykv_transaction::record::{Gone, Lock, Newest, Past};
use tinykv_transaction::{Command, Decision, Slot, Timestamp, Write, decide};

use super::mistakes::Mistake;

/// The response that a client receives.
#[derive(Clone, Debug)]
pub(super) enum Reply {
    /// The key or the version of the region is another one: nothing was done.
    WrongRegion,
    /// The command was executed.
    Done(Answer),
    /// It was refused.
    Refused(Vec<Refusal>),
}

/// An entry of the log.
#[derive(Clone, Debug)]
pub(super) enum Entry {
    /// A command, and the version of the region it needs.
    Command(Command, Option<u64>),
    /// A new safe point.
    SafePoint(Timestamp),
}

/// A commit whose timestamp is chosen and whose fate is open.
#[derive(Debug)]
pub(super) struct Flight {
    pub(super) keys: Vec<Bytes>,
    pub(super) chosen: Timestamp,
    pub(super) has_landed: Cell<bool>,
}

/// An entry on its way, and who waits for it.
#[derive(Clone, Debug)]
pub(super) struct Proposal {
    pub(super) entry: Entry,
    pub(super) reply: Rc<RefCell<Option<Reply>>>,
    pub(super) flight: Option<Rc<Flight>>,
}

/// A region and the memory of its leader.
#[derive(Default)]
pub(super) struct Region {
    pub(super) data: BTreeMap<Bytes, Bytes>,
    pub(super) safe_point: Timestamp,
    /// A number that identifies the current leader.
    pub(super) leader: u64,
    /// The highest timestamp that was served.
    pub(super) max_ts: Timestamp,
    /// For which version of the region `max_ts` is known to be high enough.
    pub(super) synced: Option<u64>,
    pub(super) flights: Vec<Rc<Flight>>,
    pub(super) log: VecDeque<Proposal>,
}

impl Region {
    /// Decides a command and writes what it says.
    pub(super) fn apply(
        &mut self,
        mut command: Command,
        mistake: Option<Mistake>,
    ) -> Result<(Command, Decision), Vec<Refusal>> {
        if let Some(mistake) = mistake {
            mistake.falsify_command(&mut command);
        }
        let read = |keys: [&[u8]; 3]| keys.map(|key| self.data.get(key).cloned());
        let mut slots = Slot::load(&command, self.safe_point, read).expect("our own records");
        if let Some(mistake) = mistake {
            for slot in &mut slots {
                mistake.falsify_slot(&command, slot);
            }
        }
        let decision = decide(&command, &slots)?;
        for write in &decision.writes {
            if mistake.is_some_and(|mistake| mistake.drops(write)) {
                continue;
            }
            match write.clone() {
                Write::Put { key, value } => self.data.insert(key, value),
                Write::Delete { key } => self.data.remove(&key),
            };
        }
        Ok((command, decision))
    }

    /// Drops some of the garbage, as compactions do at different times on each replica.
    pub(super) fn compact(&mut self, mut is_visited: impl FnMut() -> bool) {
        let safe_point = self.safe_point;
        let mut bodies = Vec::new();
        self.data.retain(|key, value| {
            let start = || {
                let parsed = engine::user_key_and_start(key);
                parsed
                    .map(|(_, start)| Timestamp(start))
                    .unwrap_or_default()
            };
            let is_garbage = match Kind::of(key) {
                Some(Kind::Newest) => {
                    Newest::decode(value).is_ok_and(|it| it.is_garbage(safe_point))
                }
                Some(Kind::Past) => {
                    Past::decode(value).is_ok_and(|it| it.is_garbage(start(), safe_point))
                }
                Some(Kind::Gone) => Gone::decode(value).is_ok_and(|it| it.until <= safe_point),
                _ => false,
            };
            let goes = is_garbage && is_visited();
            if goes && Kind::of(key) == Some(Kind::Gone) {
                let (user_key, start) = engine::user_key_and_start(key).expect("just parsed");
                bodies.push(engine::body(&user_key, start));
            }
            !goes
        });
        for body in bodies {
            self.data.remove(body.as_slice());
        }
    }

    /// Everything about a key, to move it elsewhere.
    pub(super) fn take(&mut self, user_key: &[u8]) -> BTreeMap<Bytes, Bytes> {
        let is_of_key = |key: &Bytes| match engine::user_key(key) {
            Some(key) => key == user_key,
            None => engine::user_key_and_start(key).is_some_and(|(key, _)| key == user_key),
        };
        let (taken, kept) = std::mem::take(&mut self.data)
            .into_iter()
            .partition(|(key, _)| is_of_key(key));
        self.data = kept;
        taken
    }

    pub(super) fn lock(&self, key: &[u8]) -> Option<Lock> {
        let record = self.data.get(engine::lock(key).as_slice())?;
        Some(Lock::decode(record).expect("our own record"))
    }

    pub(super) fn newest(&self, key: &[u8]) -> Newest {
        let record = self.data.get(engine::newest(key).as_slice());
        let newest = record.map(|record| Newest::decode(record).expect("our own record"));
        newest.unwrap_or_default()
    }

    /// A timestamp was served.
    pub(super) fn raise(&mut self, served: Timestamp) {
        self.max_ts = self.max_ts.max(served);
    }

    /// Chooses a timestamp for a commit: later than all that was served, and readers know of the keys before it
    /// is chosen.
    pub(super) fn take_off(&mut self, request: &mut Prewrite) -> Rc<Flight> {
        let keys = request.mutations.iter().map(|it| it.key.clone()).collect();
        request.chosen = self
            .max_ts
            .max(request.start)
            .max(request.for_update)
            .next();
        let flight = Rc::new(Flight {
            keys,
            chosen: request.chosen,
            has_landed: Cell::new(false),
        });
        self.flights.push(Rc::clone(&flight));
        flight
    }

    /// Returns whether a commit in flight could be visible at `version`.
    pub(super) fn is_awaited(&mut self, keys: &[Bytes], version: Timestamp) -> bool {
        self.flights.retain(|flight| !flight.has_landed.get());
        self.flights.iter().any(|flight| {
            flight.chosen <= version && flight.keys.iter().any(|key| keys.contains(key))
        })
    }
}
