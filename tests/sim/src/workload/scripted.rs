//! A scripted workload. All clients move through a sequence of phases together. In each phase, a
//! client runs a script whose steps depend on the results of earlier ones.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use tinykv_client::walk::Direction;
use tinykv_env::Prng;

use tinykv_checker::{Action, Operation, Outcome, Value};

use super::super::report::Report;
use super::{ClientOperation, Keys, Workload, write_to};

/// Number of phases generated in advance, far more than a run has time for.
const PHASES: usize = 100;

/// The initial balance of an account.
const FIRST_BALANCE: i64 = 100;

/// Maximum number of notes on the board. Older notes are dropped unread.
const RECENT_WRITES_MAX: usize = 8;

/// The activity of all clients for a period of time.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// Clients transfer amounts between accounts, with one compare-and-swap per side.
    Transfers,
    /// Each client reads keys that another client has written.
    ReadElsewhere,
    /// All clients access the same key.
    HotKey(String),
    /// Batches and scans advance through the key space in order.
    Sweep,
    /// All clients pause, so the Raft groups are idle.
    Idle,
    /// All clients send requests without pausing.
    Burst,
}

/// The generator of the scripted workload.
pub(super) struct Scripted {
    keys: Keys,
    all: Vec<String>,
    /// The phases, each with its end time relative to `begin`.
    phases: Vec<(Duration, Phase)>,
    /// The time at which the first client began.
    begin: Option<Duration>,
    actors: Vec<Actor>,
    /// Recent writes that other clients can read back.
    recent_writes: VecDeque<RecentWrite>,
    /// The clients with an operation in flight on the hot key.
    at_hot_key: BTreeSet<usize>,
    tags: u64,
}

/// A recently written key and its writer.
#[derive(Debug)]
struct RecentWrite {
    key: String,
    writer: usize,
}

/// A client's position in its script.
struct Actor {
    random: Prng,
    script: Script,
    /// The index of the client's next register in the `Sweep` phase.
    at: usize,
    /// Whether the current operation is the client's first after an idle phase.
    slept: bool,
}

/// The script that a client is running.
#[derive(Debug)]
enum Script {
    Nothing,
    /// A transfer, with its remaining steps.
    Transfer(Transfer),
    /// A write for another client to read.
    Writing(String),
    /// A read of another client's write.
    Reading,
    Hot,
    /// A batch write starting at this register, which a scan will follow.
    Swept(usize),
}

#[derive(Clone, Debug)]
struct Transfer {
    from: String,
    to: String,
    amount: i64,
    /// Whether the amount has been withdrawn from the source account.
    taken: bool,
    /// The value read from the current account, once it has been read.
    read: Option<Option<Value>>,
    tries_left: u32,
}

impl Scripted {
    pub(super) fn generate(keys: Keys, clients: usize, random: Prng) -> Scripted {
        let mut random = random;
        let all = keys.all();
        let mut until = Duration::ZERO;
        let mut phases = Vec::new();
        for _ in 0..PHASES {
            let phase = match random.below(12) {
                0..3 => Phase::Transfers,
                3..5 => Phase::ReadElsewhere,
                5..7 => Phase::HotKey(random.pick(&all).cloned().unwrap_or_default()),
                7..9 => Phase::Sweep,
                9 => Phase::Idle,
                _ => Phase::Burst,
            };
            until += Duration::from_millis(match phase {
                Phase::Idle => random.between(200, 1_200),
                Phase::Burst => random.between(100, 400),
                _ => random.between(300, 1_200),
            });
            phases.push((until, phase));
        }
        let actor = |_| Actor {
            random: random.fork(),
            script: Script::Nothing,
            at: 0,
            slept: false,
        };
        Scripted {
            actors: (0..clients).map(actor).collect(),
            keys,
            all,
            phases,
            begin: None,
            recent_writes: VecDeque::new(),
            at_hot_key: BTreeSet::new(),
            tags: 0,
        }
    }

    /// Returns the current phase and its remaining duration.
    fn phase(&mut self, now: Duration) -> (Phase, Duration) {
        let played = now.saturating_sub(*self.begin.get_or_insert(now));
        let current = self.phases.iter().find(|(until, _)| played < *until);
        match current {
            Some((until, phase)) => (phase.clone(), *until - played),
            None => (Phase::Burst, Duration::ZERO),
        }
    }

    fn tag(&mut self, client: usize) -> String {
        self.tags += 1;
        format!("s{client}-{}", self.tags)
    }

    fn register(&mut self, client: usize) -> String {
        let random = &mut self.actors[client].random;
        random
            .pick(&self.keys.registers)
            .cloned()
            .unwrap_or_default()
    }

    /// Returns the next step of a transfer: a read of an account, or a compare-and-swap on the
    /// value read.
    fn transfer(&mut self, client: usize, transfer: &Transfer) -> ClientOperation {
        let account = if transfer.taken {
            &transfer.to
        } else {
            &transfer.from
        };
        let Some(held) = &transfer.read else {
            return ClientOperation::get(account);
        };
        let change = if transfer.taken {
            transfer.amount
        } else {
            -transfer.amount
        };
        let new = format!("{}@{}", balance(held.as_ref()) + change, self.tag(client));
        let expected = held.clone();
        ClientOperation::one(account, Action::CompareAndSwap { expected, new })
    }

    fn new_transfer(&mut self, client: usize) -> Transfer {
        let from = self.register(client);
        Transfer {
            from,
            to: self.register(client),
            amount: self.actors[client].random.between(1, 30) as i64,
            taken: false,
            read: None,
            tries_left: 4,
        }
    }

    /// Returns a read of a key that another client has written, or else a write for others to read.
    fn read_elsewhere(&mut self, client: usize) -> ClientOperation {
        let note = self
            .recent_writes
            .iter()
            .position(|note| note.writer != client);
        if let Some(note) = note.and_then(|at| self.recent_writes.remove(at)) {
            self.actors[client].script = Script::Reading;
            return ClientOperation::get(&note.key);
        }
        let index = self.actors[client].random.below(self.all.len() as u64);
        let key = self.all[index as usize].clone();
        self.actors[client].script = Script::Writing(key.clone());
        let tag = self.tag(client);
        write_to(&key, tag)
    }

    fn hot(&mut self, client: usize, key: &str) -> ClientOperation {
        self.actors[client].script = Script::Hot;
        self.at_hot_key.insert(client);
        if self.actors[client].random.chance(3) {
            ClientOperation::get(key)
        } else {
            let tag = self.tag(client);
            write_to(key, tag)
        }
    }

    /// Returns a batch write of adjacent registers, or a scan of the batch that was just written.
    fn sweep(&mut self, client: usize) -> ClientOperation {
        let registers = self.keys.registers.clone();
        if let Script::Swept(at) = self.actors[client].script {
            self.actors[client].script = Script::Nothing;
            let reverse = self.actors[client].random.chance(2);
            return ClientOperation::Scan {
                from: registers[at].clone(),
                upto: registers.get(at + 3).cloned().unwrap_or_default(),
                direction: if reverse {
                    Direction::Reverse
                } else {
                    Direction::Forward
                },
                limit: None,
            };
        }
        let at = self.actors[client].at % registers.len();
        self.actors[client].at = at + 1;
        self.actors[client].script = Script::Swept(at);
        let neighbours = registers.iter().skip(at).take(3);
        let pairs = neighbours.map(|key| (key.clone(), self.tag(client)));
        ClientOperation::BatchPut(pairs.collect())
    }

    fn burst(&mut self, client: usize) -> ClientOperation {
        let index = self.actors[client].random.below(self.all.len() as u64);
        let key = self.all[index as usize].clone();
        match self.actors[client].random.below(4) {
            0 => ClientOperation::get(&key),
            1 => ClientOperation::BatchGet(self.all.clone()),
            _ => {
                let tag = self.tag(client);
                write_to(&key, tag)
            }
        }
    }

    /// Advances a transfer with the result of its last step.
    fn on_transfer(transfer: Transfer, operation: &Operation, report: &mut Report) -> Script {
        let mut transfer = transfer;
        match &operation.outcome {
            Outcome::Found(found) => transfer.read = Some(found.clone()),
            Outcome::Swapped { swapped: true, .. } if transfer.taken => {
                report.probe("transfer_done");
                return Script::Nothing;
            }
            Outcome::Swapped { swapped: true, .. } => {
                transfer.taken = true;
                transfer.read = None;
            }
            Outcome::Swapped { previous, .. } if transfer.tries_left > 0 => {
                transfer.tries_left -= 1;
                transfer.read = Some(previous.clone());
            }
            _ => return Script::Nothing,
        }
        Script::Transfer(transfer)
    }
}

impl Workload for Scripted {
    fn next(&mut self, client: usize, now: Duration) -> ClientOperation {
        let (phase, _) = self.phase(now);
        let part = std::mem::replace(&mut self.actors[client].script, Script::Nothing);
        match (phase, part) {
            // A transfer in progress is completed even if the phase has changed.
            (_, Script::Transfer(transfer)) => {
                let wanted = self.transfer(client, &transfer);
                self.actors[client].script = Script::Transfer(transfer);
                wanted
            }
            (Phase::Transfers, _) => {
                let transfer = self.new_transfer(client);
                let wanted = self.transfer(client, &transfer);
                self.actors[client].script = Script::Transfer(transfer);
                wanted
            }
            (Phase::ReadElsewhere, _) => self.read_elsewhere(client),
            (Phase::HotKey(key), _) => self.hot(client, &key),
            (Phase::Sweep, part) => {
                self.actors[client].script = part;
                self.sweep(client)
            }
            (Phase::Idle | Phase::Burst, _) => self.burst(client),
        }
    }

    fn pause(&mut self, client: usize, now: Duration) -> Duration {
        let (phase, left) = self.phase(now);
        let actor = &mut self.actors[client];
        let ms = match phase {
            Phase::Idle => {
                actor.slept = true;
                return left + Duration::from_millis(actor.random.below(10));
            }
            Phase::Burst => 0,
            Phase::HotKey(_) => actor.random.below(15),
            Phase::Transfers | Phase::ReadElsewhere | Phase::Sweep => actor.random.between(1, 20),
        };
        Duration::from_millis(ms)
    }

    fn on_finished(&mut self, client: usize, operations: &[Operation], report: &mut Report) {
        let succeeded = operations.iter().any(Operation::succeeded);
        let actor = &mut self.actors[client];
        if std::mem::take(&mut actor.slept) && succeeded {
            report.probe("woke_after_idle");
        }
        let part = std::mem::replace(&mut actor.script, Script::Nothing);
        actor.script = match (part, operations) {
            (Script::Transfer(transfer), [operation]) => {
                Scripted::on_transfer(transfer, operation, report)
            }
            (Script::Writing(key), _) if succeeded => {
                let writer = client;
                self.recent_writes.push_back(RecentWrite { key, writer });
                if self.recent_writes.len() > RECENT_WRITES_MAX {
                    self.recent_writes.pop_front();
                }
                Script::Nothing
            }
            (Script::Reading, _) if succeeded => {
                report.probe("read_elsewhere");
                Script::Nothing
            }
            (Script::Hot, _) => {
                if succeeded && self.at_hot_key.len() > 1 {
                    report.probe("hot_key_contended");
                }
                self.at_hot_key.remove(&client);
                Script::Nothing
            }
            (Script::Swept(at), _) => {
                if at + 1 == self.keys.registers.len() {
                    report.probe("marched_through");
                }
                Script::Swept(at)
            }
            (Script::Nothing, _) if succeeded && operations.len() == self.all.len() => {
                report.probe("all_keys_in_a_burst");
                Script::Nothing
            }
            _ => Script::Nothing,
        };
    }
}

/// Parses an account's balance. Other operations also write these keys, and their values count as
/// the initial balance.
fn balance(held: Option<&Value>) -> i64 {
    let amount = held.and_then(|value| value.split_once('@')?.0.parse().ok());
    amount.unwrap_or(FIRST_BALANCE)
}
