//! The regions, the clients and the order in which things happen; and what was true in the end.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use tinykv_keys::engine::{self, Kind};
use tinykv_transaction::record::Change;
use tinykv_transaction::{Command, Timestamp};

use super::mistakes::Mistake;
use super::region::{Entry, Proposal, Region, Reply};
use super::truth::Truth;

/// The keys there are.
pub(super) const KEYS: [Bytes; 4] = [
    Bytes::from_static(b"a"),
    Bytes::from_static(b"b"),
    Bytes::from_static(b"c"),
    Bytes::from_static(b"d"),
];

/// Steps of a history in which new clients come; more follow, so that all of them can finish.
const STEPS: u64 = 2100;

/// Situations that have to occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    ReadWaitedForFlight,
    ReadFromPast,
    NewestRead,
    LongValueRead,
    CommitPushed,
    CommitTooEarly,
    OnePhaseRepeated,
    FellBackToTwoPhases,
    ReservationLost,
    LockResolvedWhileAlive,
    OrphanCommitted,
    OrphanRolledBack,
    LeaderChanged,
    KeyMoved,
    Collected,
}

impl Probe {
    pub(super) const ALL: &[Probe] = &[
        Probe::ReadWaitedForFlight,
        Probe::ReadFromPast,
        Probe::NewestRead,
        Probe::LongValueRead,
        Probe::CommitPushed,
        Probe::CommitTooEarly,
        Probe::OnePhaseRepeated,
        Probe::FellBackToTwoPhases,
        Probe::ReservationLost,
        Probe::LockResolvedWhileAlive,
        Probe::OrphanCommitted,
        Probe::OrphanRolledBack,
        Probe::LeaderChanged,
        Probe::KeyMoved,
        Probe::Collected,
    ];
}

/// Everything but the clients.
pub(super) struct State {
    random: u64,
    clock: Timestamp,
    pub(super) regions: [Region; 2],
    /// The region that holds each key.
    pub(super) place: BTreeMap<Bytes, usize>,
    /// Counts the moves of keys: the version of both regions.
    pub(super) version: u64,
    /// Replies on their way.
    landing: Vec<(Proposal, Reply)>,
    pub(super) truth: Truth,
    /// Requests that come once more, later.
    pub(super) late: Vec<(usize, Command)>,
    pub(super) hit: BTreeSet<Probe>,
    fault: Option<String>,
}

/// A history.
pub(super) struct World {
    state: RefCell<State>,
    pub(super) mistake: Option<Mistake>,
}

type Client = Pin<Box<dyn Future<Output = ()>>>;

impl World {
    /// Runs a history; fails with the first thing that is not true.
    pub(super) fn run(seed: u64, mistake: Option<Mistake>) -> Result<BTreeSet<Probe>, String> {
        let state = State {
            random: seed,
            clock: Timestamp(10 << 18),
            regions: [Region::default(), Region::default()],
            place: KEYS.into_iter().zip([0, 0, 1, 1]).collect(),
            version: 0,
            landing: Vec::new(),
            truth: Truth::default(),
            late: Vec::new(),
            hit: BTreeSet::new(),
            fault: None,
        };
        let state = RefCell::new(state);
        let world = Rc::new(World { state, mistake });
        let mut clients: Vec<Client> = Vec::new();
        for step in 0..STEPS * 7 / 5 {
            if step < STEPS {
                world.begin_something(&mut clients);
            }
            world.step(&mut clients);
            if let Some(fault) = world.state().fault.take() {
                return Err(fault);
            }
        }
        drop(clients);
        let state = world.state();
        state.truth.check()?;
        state.check_bodies()?;
        Ok(state.hit.clone())
    }

    pub(super) fn state(&self) -> RefMut<'_, State> {
        self.state.borrow_mut()
    }

    pub(super) fn is(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    pub(super) fn hit(&self, probe: Probe) {
        self.state().hit.insert(probe);
    }

    /// Draws a timestamp.
    pub(super) fn draw(&self) -> Timestamp {
        self.state().draw()
    }

    pub(super) fn chance(&self, percent: u64) -> bool {
        self.state().chance(percent)
    }

    pub(super) fn below(&self, end: u64) -> u64 {
        self.state().below(end)
    }

    /// Keys in random order.
    pub(super) fn sample(&self, count: u64) -> Vec<Bytes> {
        let mut keys = KEYS.to_vec();
        let mut sample = Vec::new();
        for _ in 0..count {
            let at = self.below(keys.len() as u64) as usize;
            sample.push(keys.swap_remove(at));
        }
        sample
    }

    /// Yields to the other clients.
    pub(super) async fn pause(&self) {
        let has_paused = Cell::new(false);
        std::future::poll_fn(|_| {
            if has_paused.replace(true) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    pub(super) async fn pauses(&self, count: u64) {
        for _ in 0..count {
            self.pause().await;
        }
    }

    fn begin_something(self: &Rc<World>, clients: &mut Vec<Client>) {
        if clients.len() < 6 {
            clients.push(Box::pin(Rc::clone(self).transaction()));
        }
        let mut state = self.state();
        if state.below(1000) < 4 {
            clients.push(Box::pin(Rc::clone(self).collect()));
        }
        if state.below(1000) < 4 {
            let region = state.below(2) as usize;
            state.change_leader(region, self.mistake);
        }
        if state.below(1000) < 6 {
            state.move_key(self.mistake);
        }
        if !state.late.is_empty() && state.chance(5) {
            let (region, command) = state.late.pop().expect("it is not empty");
            clients.push(Box::pin(Rc::clone(self).send_late(region, command)));
        }
    }

    /// Executes one step: applies an entry, delivers a reply, runs a compaction or resumes a
    /// client.
    fn step(self: &Rc<World>, clients: &mut Vec<Client>) {
        let mut state = self.state();
        match state.below(100) {
            0..20 => {
                let region = state.below(2) as usize;
                state.apply_next(region, self.mistake);
            }
            20..34 if !state.landing.is_empty() => {
                let (proposal, reply) = state.landing.remove(0);
                proposal.reply.replace(Some(reply));
                if let Some(flight) = &proposal.flight {
                    flight.has_landed.set(true);
                }
            }
            34..36 => {
                let region = state.below(2) as usize;
                let mut random = state.random;
                state.regions[region].compact(|| next(&mut random).is_multiple_of(2));
                state.random = random;
            }
            _ if clients.is_empty() => {}
            _ => {
                let at = state.below(clients.len() as u64) as usize;
                drop(state);
                let mut context = Context::from_waker(Waker::noop());
                if clients[at].as_mut().poll(&mut context).is_ready() {
                    drop(clients.swap_remove(at));
                }
            }
        }
    }
}

impl State {
    pub(super) fn below(&mut self, end: u64) -> u64 {
        next(&mut self.random) % end
    }

    pub(super) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// A timestamp of placement; a millisecond passes now and then.
    fn draw(&mut self) -> Timestamp {
        self.clock = match self.below(16) {
            0 => Timestamp((self.clock.physical_ms() + 1) << 18),
            at => Timestamp(self.clock.0 + 1 + at % 2),
        };
        self.clock
    }

    /// Notes something that must not be.
    pub(super) fn fail(&mut self, fault: String) {
        self.fault.get_or_insert(fault);
    }

    fn apply_next(&mut self, region: usize, mistake: Option<Mistake>) {
        if let Some(proposal) = self.regions[region].log.pop_front() {
            let reply = self.apply(region, &proposal.entry, mistake);
            self.landing.push((proposal, reply));
        }
    }

    fn apply(&mut self, region: usize, entry: &Entry, mistake: Option<Mistake>) -> Reply {
        let (command, version) = match entry {
            Entry::Command(command, version) => (command, version),
            Entry::SafePoint(safe_point) => {
                let raised = self.regions[region].safe_point.max(*safe_point);
                self.regions[region].safe_point = raised;
                return Reply::Done(tinykv_transaction::answer::Answer::Done);
            }
        };
        let is_elsewhere = |key: &Bytes| self.place[key] != region;
        let is_stale = version.is_some_and(|version| version != self.version);
        if is_stale || command.keys().any(is_elsewhere) {
            return Reply::WrongRegion;
        }
        match self.regions[region].apply(command.clone(), mistake) {
            Err(refusals) => Reply::Refused(refusals),
            Ok((command, decision)) => {
                for write in &decision.writes {
                    if let Err(fault) = self.truth.note(command.start(), write) {
                        self.fail(fault);
                    }
                }
                Reply::Done(decision.answer)
            }
        }
    }

    /// Switches to a new leader that has applied part of the log. The rest is discarded, and its
    /// clients get no response.
    fn change_leader(&mut self, region: usize, mistake: Option<Mistake>) {
        let kept = self.below(self.regions[region].log.len() as u64 + 1);
        for _ in 0..kept {
            if let Some(proposal) = self.regions[region].log.pop_front() {
                self.apply(region, &proposal.entry, mistake);
            }
        }
        let old = std::mem::take(&mut self.regions[region]);
        self.regions[region] = Region {
            data: old.data,
            safe_point: old.safe_point,
            leader: old.leader + 1,
            ..Region::default()
        };
        self.hit.insert(Probe::LeaderChanged);
    }

    /// A key goes to the other region, as by a split and a merge.
    fn move_key(&mut self, mistake: Option<Mistake>) {
        let key = KEYS[self.below(4) as usize].clone();
        let from = self.place[&key];
        let to = 1 - from;
        for _ in 0..self.below(self.regions[from].log.len() as u64 + 1) {
            self.apply_next(from, mistake);
        }
        let data = self.regions[from].take(&key);
        self.regions[to].data.extend(data);
        let safe_point = self.regions[0].safe_point.max(self.regions[1].safe_point);
        for region in &mut self.regions {
            region.safe_point = safe_point;
        }
        self.place.insert(key, to);
        self.version += 1;
        self.hit.insert(Probe::KeyMoved);
    }

    /// Checks that a record references every body, so that the body is collected once it is not
    /// needed.
    fn check_bodies(&self) -> Result<(), String> {
        for region in &self.regions {
            let bodies = region
                .data
                .keys()
                .filter(|key| Kind::of(key) == Some(Kind::Body));
            for body in bodies {
                let (key, start) = engine::user_key_and_start(body).expect("our own key");
                let start = Timestamp(start);
                let lock = region.lock(&key).filter(|lock| lock.start == start);
                let newest = region.newest(&key).version;
                let newest = newest.filter(|version| version.start == start);
                let is_named = lock
                    .is_some_and(|it| it.intent.change().is_some_and(Change::has_body))
                    || newest.is_some_and(|version| version.change.has_body())
                    || region
                        .data
                        .contains_key(engine::gone(&key, start.0).as_slice());
                if !is_named {
                    return Err(format!("nobody names the long value of {start}"));
                }
            }
        }
        Ok(())
    }
}

/// SplitMix64.
fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}
