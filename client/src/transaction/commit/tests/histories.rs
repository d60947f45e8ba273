//! Random histories of clients that transfer money, with lost or late messages and client crashes.
//! Every snapshot must show the same total, and every reported outcome must be true.

use super::model::{Store, TTL_MS};
use super::*;
use crate::retry::Random;
use crate::transaction::lock_status::{Decision, Requester};

const ACCOUNTS: u64 = 4;
const CLIENTS: u64 = 4;

/// Regions: a request locks keys of one.
const REGIONS: u64 = 2;

/// Events that must occur in some history, or the test proves little.
#[derive(Debug, Default)]
struct Seen {
    committed: u32,
    conflicts: u32,
    rolled_back: u32,
    saved_by_question: u32,
    undetermined: u32,
    died: u32,
    read_through: u32,
    passed_over: u32,
    gave_way: u32,
    later: u32,
}

/// A request whose client has stopped waiting.
type Late = Box<dyn Fn(&mut Store)>;

struct World {
    store: Store,
    random: Random,
    now: Timestamp,
    /// Requests that arrive once more, some time.
    late: Vec<Late>,
    seen: Seen,
}

/// The known outcomes of the locks that a transaction has encountered.
#[derive(Default)]
struct Met {
    passed: Vec<Timestamp>,
    committed: Vec<Timestamp>,
    since: Option<Timestamp>,
}

/// A client that makes one transfer after the other, and counts them.
struct Client {
    number: u64,
    start: Timestamp,
    met: Met,
    keys: [Bytes; 3],
    /// Values that were read so far.
    read: Vec<i64>,
    commit: Commit,
    unlocked: Vec<(Bytes, i64)>,
    /// Whether its present commit was in doubt.
    has_asked: bool,
    /// Transfers that were committed for certain.
    certain: i64,
    /// Transfers that may have been committed.
    doubtful: i64,
    is_dead: bool,
}

impl World {
    fn draw(&mut self, below: u64) -> u64 {
        self.random.next_u64() % below
    }

    /// Returns a new timestamp and advances the time.
    fn timestamp(&mut self) -> Timestamp {
        self.now = Timestamp::from_parts(self.now.unix_ms() + 1 + self.draw(3), 0);
        self.now
    }

    /// Sends a request until it is answered, or for too long.
    fn send<T>(&mut self, request: impl Fn(&mut Store) -> T + Clone + 'static) -> Option<T> {
        for _ in 0..3 {
            match self.draw(12) {
                0 => {}
                1 => {
                    request(&mut self.store);
                }
                2 => {
                    let late = request.clone();
                    self.late.push(Box::new(move |store| _ = late(store)));
                }
                _ => return Some(request(&mut self.store)),
            }
        }
        None
    }

    /// Resolves a lock as `LockResolver` does. Returns whether the transaction may continue.
    fn settle(&mut self, requester: Requester, met: &mut Met, lock: &Lock) -> bool {
        let now = self.timestamp();
        let since = *met.since.get_or_insert(now);
        let caller = requester.push_timestamp();
        let fate = self.store.fate(lock, caller, now, lock.is_expired(now));
        let waited = Duration::from_millis(now.unix_ms() - since.unix_ms());
        match requester.decide(lock, fate, now, waited) {
            Decision::Ignore => {
                self.seen.passed_over += 1;
                met.passed.push(lock.start);
            }
            Decision::ReadThrough => {
                self.seen.read_through += 1;
                met.committed.push(lock.start);
            }
            Decision::Resolve(commit) => self.store.finish(lock.start, commit, &lock.key),
            Decision::Wait => {}
            Decision::GiveUp => return false,
        }
        true
    }

    /// The sum of all accounts now.
    fn audit(&mut self) -> i64 {
        let version = self.timestamp();
        let mut met = Met::default();
        let mut sum = 0;
        for account in 0..ACCOUNTS {
            sum += loop {
                let read = self
                    .store
                    .read(&key(account), version, &met.passed, &met.committed);
                match read {
                    Ok(value) => break value,
                    Err(lock) => assert!(self.settle(Requester::Reader(version), &mut met, &lock)),
                }
            };
        }
        sum
    }
}

impl Client {
    fn new(number: u64, certain: i64, doubtful: i64, world: &mut World) -> Client {
        let from = world.draw(ACCOUNTS);
        let to = (from + 1 + world.draw(ACCOUNTS - 1)) % ACCOUNTS;
        Client {
            number,
            start: world.timestamp(),
            met: Met::default(),
            keys: [key(from), key(to), key(ACCOUNTS + number)],
            read: Vec::new(),
            commit: Commit::default(),
            unlocked: Vec::new(),
            has_asked: false,
            certain,
            doubtful,
            is_dead: false,
        }
    }

    /// Does the next thing.
    fn visit_next(&mut self, world: &mut World) {
        if let Some(key) = self.keys.get(self.read.len()) {
            let (passed, committed) = (&self.met.passed, &self.met.committed);
            match world.store.read(key, self.start, passed, committed) {
                Ok(value) => self.read.push(value),
                Err(lock) => {
                    let reader = Requester::Reader(self.start);
                    assert!(world.settle(reader, &mut self.met, &lock));
                }
            }
            if self.read.len() == self.keys.len() {
                let changes = [-1, 1, 1];
                let written = self.read.iter().zip(changes).map(|(old, by)| old + by);
                self.unlocked = self.keys.iter().cloned().zip(written).collect();
                self.met = Met::default();
            }
            return;
        }
        let (start, primary) = (self.start, self.keys[0].clone());
        match self.commit.step() {
            Step::Lock => self.lock(world),
            Step::Settle(locks) => {
                let writer = Requester::Writer(start);
                let mut locks = locks.iter();
                if locks.all(|lock| world.settle(writer, &mut self.met, lock)) {
                    self.commit.on_settled()
                } else {
                    world.seen.gave_way += 1;
                    self.commit.on_failure(TransactionError::RolledBack);
                }
            }
            Step::Draw => self.commit.on_drawn(world.timestamp()),
            Step::Commit(at) => match world.send(move |store| store.commit(start, at, &primary)) {
                Some(answer) => {
                    world.seen.later += u32::from(answer == Err(Refusal::TooEarly));
                    self.commit.on_answer(answer);
                }
                None => self.commit.on_failure(lost()),
            },
            Step::Ask => {
                self.has_asked = true;
                let own = Lock {
                    key: primary.clone(),
                    primary,
                    start,
                    ttl_ms: 0,
                    is_pessimistic: false,
                };
                let ask = move |store: &mut Store| {
                    store.fate(&own, Timestamp::ZERO, Timestamp::MAX, true)
                };
                match world.send(ask) {
                    Some(fate) => self.commit.on_fate(fate),
                    None => self.commit.on_failure(lost()),
                }
            }
            Step::Committed(at) => {
                world.seen.committed += 1;
                world.seen.saved_by_question += u32::from(self.has_asked);
                for key in &self.keys[1..] {
                    let key = key.clone();
                    world.send(move |store| store.commit(start, at, &key).is_ok());
                }
                *self = Client::new(self.number, self.certain + 1, self.doubtful, world);
            }
            Step::Failed(error) => self.fail(&error, world),
        }
    }

    fn lock(&mut self, world: &mut World) {
        let (start, primary) = (self.start, self.keys[0].clone());
        let mut refusals = Vec::new();
        for region in 0..REGIONS {
            let is_here = |(key, _): &(Bytes, i64)| u64::from(key[0]) % REGIONS == region;
            let part: Vec<_> = self
                .unlocked
                .iter()
                .filter(|it| is_here(it))
                .cloned()
                .collect();
            let (primary, sent) = (primary.clone(), part.clone());
            match world.send(move |store| store.lock(start, &primary, &sent)) {
                Some(answer) if answer.is_empty() => self.unlocked.retain(|it| !part.contains(it)),
                Some(answer) => refusals.extend(answer),
                None => return self.commit.on_failure(lost()),
            }
        }
        self.commit.on_locked(refusals);
    }

    fn fail(&mut self, error: &TransactionError, world: &mut World) {
        let doubtful = i64::from(error.is_undetermined());
        world.seen.undetermined += u32::from(error.is_undetermined());
        match error {
            TransactionError::WriteConflict { .. } => world.seen.conflicts += 1,
            TransactionError::RolledBack => world.seen.rolled_back += 1,
            _ => {}
        }
        if doubtful == 0 {
            let start = self.start;
            for key in self.keys.clone() {
                world.send(move |store| store.finish(start, None, &key));
            }
        }
        *self = Client::new(self.number, self.certain, self.doubtful + doubtful, world);
    }
}

/// Returns a key whose first byte selects the region.
fn key(number: u64) -> Bytes {
    Bytes::from(vec![number as u8])
}

fn history(seed: u64) -> Seen {
    let mut world = World {
        store: Store::default(),
        random: Random::new(seed),
        now: timestamp(10_000),
        late: Vec::new(),
        seen: Seen::default(),
    };
    let mut clients: Vec<Client> = (0..CLIENTS)
        .map(|number| Client::new(number, 0, 0, &mut world))
        .collect();
    for _ in 0..400 {
        match world.draw(200) {
            0..10 => assert_eq!(world.audit(), 0, "seed {seed}"),
            10..20 => {
                let count = world.late.len() as u64;
                if count > 0 {
                    let at = world.draw(count) as usize;
                    world.late.swap_remove(at)(&mut world.store);
                }
            }
            20 => {
                let number = world.draw(CLIENTS) as usize;
                world.seen.died += u32::from(!clients[number].is_dead);
                clients[number].is_dead = true;
            }
            21 => world.now = timestamp(world.now.unix_ms() + TTL_MS),
            _ => {
                let number = world.draw(CLIENTS) as usize;
                if !clients[number].is_dead {
                    clients[number].visit_next(&mut world);
                }
            }
        }
    }
    for late in std::mem::take(&mut world.late) {
        late(&mut world.store);
    }
    world.now = timestamp(world.now.unix_ms() + 2 * TTL_MS);
    assert_eq!(world.audit(), 0, "seed {seed}");
    for client in clients {
        let own = key(ACCOUNTS + client.number);
        let version = world.timestamp();
        let mut met = Met::default();
        let counted = loop {
            let read = world.store.read(&own, version, &met.passed, &met.committed);
            match read {
                Ok(value) => break value,
                Err(lock) => assert!(world.settle(Requester::Reader(version), &mut met, &lock)),
            }
        };
        // Each undetermined transaction counts at most once, as does one whose outcome is not yet
        // reported.
        let Client {
            certain, doubtful, ..
        } = client;
        let is_open = matches!(
            client.commit.step(),
            Step::Commit(_) | Step::Ask | Step::Committed(_)
        );
        let possible = certain..=certain + doubtful + i64::from(is_open);
        assert!(
            possible.contains(&counted),
            "seed {seed}: {counted} {possible:?}"
        );
    }
    world.seen
}

#[test]
fn the_total_balance_survives_any_message_loss() {
    let mut all = Seen::default();
    for seed in 0..3_000 {
        let seen = history(seed);
        all.committed += seen.committed;
        all.conflicts += seen.conflicts;
        all.rolled_back += seen.rolled_back;
        all.saved_by_question += seen.saved_by_question;
        all.undetermined += seen.undetermined;
        all.died += seen.died;
        all.read_through += seen.read_through;
        all.passed_over += seen.passed_over;
        all.gave_way += seen.gave_way;
        all.later += seen.later;
    }
    let counts = [
        all.committed,
        all.conflicts,
        all.rolled_back,
        all.saved_by_question,
        all.undetermined,
        all.died,
        all.read_through,
        all.passed_over,
        all.gave_way,
        all.later,
    ];
    assert!(counts.iter().all(|count| *count > 20), "{all:?}");
}
