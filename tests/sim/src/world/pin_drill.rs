//! Checks that pins hold through restarts and changes of placement's leader, and block no repair or drain.
//!
//! A drill has four stores, three members and no other fault. Small regions merge after a second, so a
//! bound without a pin soon disappears.

use std::time::Duration;

use bytes::Bytes;
use tinykv_env::CrashMode;
use tinykv_placement::schedule::ManualRequest;
use tinykv_placement::state::{Pin, State};
use tinykv_proto::placement::{AddOperatorRequest, ConfigureRequest};
use tinykv_replica::{PeerRole, Region, StoreId};

use super::super::event::{Caller, SimEvent};
use super::super::placement::{Question, request};
use super::super::setup::Setup;
use super::World;
use super::size::Size;

/// One seed in this many is a pin drill.
const SEEDS_PER_DRILL: u64 = 200;

/// The interval between checks of the cluster, and between repetitions of a request.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time limit for one stage.
const STAGE_TIMEOUT: Duration = Duration::from_secs(45);

/// A bound that is pinned, one that is not, and that of the region whose replica and leader are pinned.
const PINNED_BOUND: &str = "k-pinned";
const FREE_BOUND: &str = "l-free";
const PLACED_BOUND: &str = "m-placed";

/// A goal of the drill. Each is pursued until it is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The setting has this value.
    Set(&'static str, u32),
    /// A region begins at the bound.
    Split(&'static str),
    /// A store that had no replica of the placed region has a pinned one.
    Move,
    /// That store is the pinned leader.
    Lead,
    /// That store is stopped, and another one leads.
    StopStore,
    /// Placement's leader is stopped, and another member leads.
    StopMember,
    /// The stopped process runs again.
    Start,
    /// The pinned leader leads, without a further request.
    Return,
    /// The bound without a pin is merged away.
    Merge,
    /// The pinned replica of the stopped store is replaced.
    Repair,
    /// The pinned store has left the cluster.
    Drain,
}

const STAGES: [Stage; 21] = [
    Stage::Set("down_after_ms", 600_000),
    Stage::Split(PINNED_BOUND),
    Stage::Split(FREE_BOUND),
    Stage::Split(PLACED_BOUND),
    Stage::Move,
    Stage::Lead,
    Stage::StopMember,
    Stage::Start,
    Stage::Set("split_merge_interval_ms", 1_000),
    Stage::StopStore,
    Stage::Start,
    Stage::StopMember,
    Stage::Start,
    Stage::Return,
    Stage::Merge,
    Stage::Set("down_after_ms", 2_500),
    Stage::StopStore,
    Stage::Repair,
    Stage::Start,
    Stage::Move,
    Stage::Drain,
];

/// The state of a pin drill.
#[derive(Debug, Default)]
pub(super) struct PinDrill {
    /// The number of completed stages.
    position: usize,
    /// The start of the current stage.
    since: Duration,
    /// The store of the pinned replica.
    store: Option<StoreId>,
    /// The process that the drill has stopped.
    stopped: Option<StoreId>,
}

impl PinDrill {
    /// Returns the seed's drill, or `None` if it has none.
    pub(super) fn of(seed: u64, setup: &Setup) -> Option<PinDrill> {
        let is_drill = seed % SEEDS_PER_DRILL == 50 && setup.profile.expects_full_coverage();
        is_drill.then(PinDrill::default)
    }

    pub(super) fn resize(size: Size) -> Size {
        Size {
            stores: 4,
            members: 3,
            keys_multiplier: 1,
            first_regions: 2,
            ..size
        }
    }

    fn has_passed(&self, stage: Stage) -> bool {
        STAGES[..self.position].contains(&stage)
    }
}

impl World {
    /// Checks the pins, and pursues the current stage.
    pub(super) fn step_pin_drill(&mut self) -> Result<(), String> {
        let mut drill = self.pin_drill.take().expect("the seed is a drill");
        let (now, stage) = (self.context.now(), STAGES[drill.position]);
        if now > drill.since + STAGE_TIMEOUT {
            return Err(format!("the pin drill is stuck at {stage:?}: {drill:?}"));
        }
        // A leader has applied every pin that an earlier one has.
        if let Some(index) = self.serving_member().and_then(|id| self.member_index(id)) {
            let state = self.members[index].state.read().clone();
            check_pins(&drill, &state)?;
            if self.pursue(stage, &mut drill, &state)? {
                self.context.trace(format_args!("drill: {stage:?} is done"));
                (drill.position, drill.since) = (drill.position + 1, now);
            }
        }
        if drill.position == STAGES.len() {
            self.context.report.probe("pin_drill_passed");
            self.safety_until = now;
            return Ok(());
        }
        self.safety_until = now + STAGE_TIMEOUT;
        self.pin_drill = Some(drill);
        (self.context.schedule).after(POLL_INTERVAL, SimEvent::PinDrill);
        Ok(())
    }

    /// Returns whether the stage's goal is reached in the leader's `state`, and otherwise works toward it.
    fn pursue(
        &mut self,
        stage: Stage,
        drill: &mut PinDrill,
        state: &State,
    ) -> Result<bool, String> {
        let Some(region) = state.routes().containing(PLACED_BOUND.as_bytes()) else {
            return Ok(false);
        };
        let pin = state.pins().get(&region.start).cloned().unwrap_or_default();
        let leader = self.leader(region.id).map(|it| self.stores[it].host.id);
        let store = || drill.store.expect("a move comes first");
        Ok(match stage {
            Stage::Set(name, value) => self.pursue_setting(state, name, value),
            Stage::Split(bound) => self.pursue_split(state, bound),
            Stage::Move => self.pursue_move(drill, region, &pin),
            Stage::Lead => {
                let is_done = pin.leader == drill.store && leader == drill.store;
                if !is_done {
                    self.operate(region, ManualRequest::TransferLeader { to: store() }, true);
                }
                is_done
            }
            Stage::StopStore => {
                let store = store();
                self.stop_once(drill, store);
                leader.is_some_and(|it| it != store)
            }
            Stage::StopMember => {
                let member = self.serving_member().expect("its state was read");
                self.stop_once(drill, member);
                drill.stopped != Some(member)
            }
            Stage::Start => {
                self.start(drill.stopped.take().expect("a stop comes first"))?;
                true
            }
            Stage::Return => leader == drill.store,
            Stage::Merge => begins_region(state, FREE_BOUND) == Some(false),
            Stage::Repair => is_whole(region) && region.peer_on(store()).is_none(),
            Stage::Drain => self.remove_store(store()),
        })
    }

    fn pursue_setting(&mut self, state: &State, name: &str, value: u32) -> bool {
        let value = value.to_string();
        let is_done = state.settings().with_setting(name, &value) == Ok(*state.settings());
        if !is_done {
            self.ask_as_admin(Question::Configure(ConfigureRequest {
                name: name.to_owned(),
                value,
                ..ConfigureRequest::default()
            }));
        }
        is_done
    }

    fn pursue_split(&mut self, state: &State, bound: &'static str) -> bool {
        let (key, pins) = (Bytes::from(bound), bound != FREE_BOUND);
        match state.routes().containing(&key) {
            Some(region) if region.start == key => state.pins().contains_key(&key) == pins,
            Some(region) => {
                self.operate(region, ManualRequest::Split { keys: vec![key] }, pins);
                false
            }
            None => false,
        }
    }

    fn pursue_move(&mut self, drill: &mut PinDrill, region: &Region, pin: &Pin) -> bool {
        let spare = self.store_ids().find(|it| region.peer_on(*it).is_none());
        drill.store = drill.store.or(spare.filter(|_| is_whole(region)));
        let Some(to) = drill.store else {
            return false;
        };
        let is_done = is_whole(region) && region.peer_on(to).is_some() && pin.stores == [to];
        if !is_done {
            let (from, to) = (None, Some(to));
            self.operate(region, ManualRequest::MovePeer { from, to }, true);
        }
        is_done
    }

    fn stop_once(&mut self, drill: &mut PinDrill, at: StoreId) {
        if drill.stopped.is_none() {
            drill.stopped = Some(at);
            self.stop(at, CrashMode::KeepAll);
        }
    }

    fn operate(&mut self, region: &Region, wanted: ManualRequest, pin: bool) {
        let request = request(region.id, wanted);
        self.ask_as_admin(Question::Operate(AddOperatorRequest { pin, ..request }));
    }

    fn ask_as_admin(&mut self, question: Question) {
        if let Some(member) = self.serving_member() {
            (self.context).send_to_placement(Caller::Operator, member, 0, question);
        }
    }
}

/// Checks that the pins which earlier stages have set are stored and met.
fn check_pins(drill: &PinDrill, state: &State) -> Result<(), String> {
    for bound in [PINNED_BOUND, PLACED_BOUND] {
        let holds = state.pins().contains_key(bound.as_bytes())
            && begins_region(state, bound) != Some(false);
        if drill.has_passed(Stage::Split(bound)) && !holds {
            return Err(format!("the pinned bound {bound} is gone: {drill:?}"));
        }
    }
    let may_leave = drill.has_passed(Stage::Merge);
    if let Some(store) = drill.store
        && let Some(region) = state.routes().containing(PLACED_BOUND.as_bytes())
        && drill.has_passed(Stage::Move)
        && !may_leave
        && region.peer_on(store).is_none()
    {
        return Err(format!("the pinned replica has left {region:?}: {drill:?}"));
    }
    Ok(())
}

/// Returns whether a region begins at the bound, or `None` while its key has no route.
fn begins_region(state: &State, bound: &str) -> Option<bool> {
    let region = state.routes().containing(bound.as_bytes())?;
    Some(region.start == bound)
}

fn is_whole(region: &Region) -> bool {
    region.peers.len() == 3 && region.peers.iter().all(|it| it.role == PeerRole::Voter)
}
