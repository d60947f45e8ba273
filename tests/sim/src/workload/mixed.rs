//! A random workload. Each client chooses every operation independently, with weights that depend
//! on the seed.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_client::walk::Direction;
use tinykv_env::Prng;

use tinykv_checker::{Action, Operation};

use super::super::report::Report;
use super::{ClientOperation, Keys, LastSeenValues, REGISTERS_END, Workload};

/// The kinds of operations, each with its maximum weight.
const KINDS: [(Kind, u64); 10] = [
    (Kind::Get, 8),
    (Kind::Put, 6),
    (Kind::Delete, 2),
    (Kind::Swap, 4),
    (Kind::Append, 4),
    (Kind::Increment, 4),
    (Kind::Scan, 3),
    (Kind::BatchGet, 2),
    (Kind::BatchPut, 2),
    (Kind::Remove, 1),
];

#[derive(Clone, Copy, Debug)]
enum Kind {
    Get,
    Put,
    Delete,
    Swap,
    Append,
    Increment,
    Scan,
    BatchGet,
    BatchPut,
    Remove,
    Together,
}

/// The generator of the random workload.
pub(super) struct Mixed {
    keys: Keys,
    all: Vec<String>,
    /// The kinds to choose from, each repeated according to its weight.
    weighted_kinds: Vec<Kind>,
    /// Longest pause between two operations, in milliseconds.
    pause_ms_max: u64,
    random: Prng,
    seen: Vec<LastSeenValues>,
    tags: u64,
}

impl Mixed {
    pub(super) fn generate(keys: Keys, clients: usize, random: Prng) -> Mixed {
        let mut random = random;
        let mut lots = vec![Kind::Get, Kind::Put];
        for (kind, most) in KINDS {
            let weight = random.between(0, most);
            lots.extend((0..weight).map(|_| kind));
        }
        Mixed {
            all: keys.all(),
            keys,
            weighted_kinds: lots,
            pause_ms_max: random.between(6, 18),
            random,
            seen: (0..clients).map(|_| LastSeenValues::default()).collect(),
            tags: 0,
        }
    }

    fn tag(&mut self, client: usize) -> String {
        self.tags += 1;
        format!("c{client}-{}", self.tags)
    }

    fn pick(&mut self, from: fn(&Mixed) -> &[String]) -> String {
        let some = from(self);
        let index = self.random.below(some.len() as u64) as usize;
        from(self)[index].clone()
    }

    /// Picks two to four random keys, from the registers or from all keys.
    fn pick_keys(&mut self, from: fn(&Mixed) -> &[String]) -> Vec<String> {
        let count = self.random.between(2, 4);
        (0..count).map(|_| self.pick(from)).collect()
    }

    fn transaction(&mut self, client: usize, now: Duration) -> ClientOperation {
        let mut actions = BTreeMap::new();
        while actions.len() < 2 {
            match self.next(client, now) {
                ClientOperation::One { key, action } => actions.extend([(key, action)]),
                ClientOperation::BatchGet(keys) => {
                    actions.extend(keys.into_iter().map(|key| (key, Action::Get)))
                }
                ClientOperation::BatchPut(pairs) => {
                    actions.extend(pairs.into_iter().map(|(key, it)| (key, Action::Put(it))))
                }
                ClientOperation::Together(more) => actions.extend(more),
                ClientOperation::Scan { .. } | ClientOperation::Remove { .. } => {}
            }
        }
        ClientOperation::Together(actions)
    }

    fn scan(&mut self) -> ClientOperation {
        // Each bound is a key, or empty for an unbounded scan.
        let one = self.pick(|this| &this.all);
        let other = self.pick(|this| &this.all);
        let (from, upto) = (one.clone().min(other.clone()), one.max(other));
        let or_none = |bound: String, random: &mut Prng| {
            if random.chance(3) {
                String::new()
            } else {
                bound
            }
        };
        ClientOperation::Scan {
            from: or_none(from, &mut self.random),
            upto: or_none(upto, &mut self.random),
            direction: if self.random.chance(3) {
                Direction::Reverse
            } else {
                Direction::Forward
            },
            limit: self.random.chance(4).then(|| self.random.between(1, 4)),
        }
    }
}

impl Workload for Mixed {
    fn allow_transactions(&mut self) {
        let weight = self.random.between(0, 3);
        self.weighted_kinds
            .extend((0..weight).map(|_| Kind::Together));
    }

    fn next(&mut self, client: usize, now: Duration) -> ClientOperation {
        let lot = self.random.below(self.weighted_kinds.len() as u64) as usize;
        let register = self.pick(|this| &this.keys.registers);
        match self.weighted_kinds[lot] {
            Kind::Get => ClientOperation::get(&self.pick(|this| &this.all)),
            Kind::Put => ClientOperation::one(&register, Action::Put(self.tag(client))),
            Kind::Delete => ClientOperation::one(&register, Action::Delete),
            Kind::Swap => {
                let expected = self.seen[client].get(&register);
                let new = self.tag(client);
                ClientOperation::one(&register, Action::CompareAndSwap { expected, new })
            }
            Kind::Append => {
                let element = self.tag(client) + ";";
                let list = self.pick(|this| &this.keys.lists);
                ClientOperation::one(&list, Action::Append(element))
            }
            Kind::Increment => {
                let counter = self.pick(|this| &this.keys.counters);
                ClientOperation::one(&counter, Action::Increment(1))
            }
            Kind::Together => self.transaction(client, now),
            Kind::Scan => self.scan(),
            Kind::BatchGet => ClientOperation::BatchGet(self.pick_keys(|this| &this.all)),
            Kind::BatchPut => {
                let keys = self.pick_keys(|this| &this.keys.registers);
                let put = |key| (key, self.tag(client));
                ClientOperation::BatchPut(keys.into_iter().map(put).collect())
            }
            Kind::Remove => ClientOperation::Remove {
                from: register,
                upto: REGISTERS_END.to_owned(),
            },
        }
    }

    fn pause(&mut self, _client: usize, _now: Duration) -> Duration {
        Duration::from_millis(self.random.between(1, self.pause_ms_max))
    }

    fn on_finished(&mut self, client: usize, operations: &[Operation], _report: &mut Report) {
        for operation in operations {
            self.seen[client].record(operation);
        }
    }
}
