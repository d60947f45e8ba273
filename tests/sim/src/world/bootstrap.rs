//! Bootstraps the cluster's first regions, and allocates ids in clusters without placement.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_placement::state::{Command, Reply as Applied, Settings, StoreLifecycle, StoreRecord};
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{BirthParams, Event, Peer, Region, RegionEpoch, RegionState, StoreId};

use super::super::event::{Caller, SimEvent};
use super::super::network::Conditions;
use super::super::placement::Question;
use super::super::store::{FIRST_STORE, address, store_id};
use super::World;

/// The bootstrap's polling interval, and the timeout after which it resends a command.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const RESEND_TIMEOUT: Duration = Duration::from_millis(500);
/// Ids reserved for stores and the first regions.
const BOOTSTRAP_IDS: u32 = 256;

/// The initial number of peers of a region.
const PEERS: usize = 3;

/// An allocator of unique ids.
#[derive(Debug)]
pub(super) struct Ids {
    last: u64,
}

impl Ids {
    pub(super) fn after(last: u64) -> Ids {
        Ids { last }
    }

    pub(super) fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }
}

/// The progress of the cluster's bootstrap.
#[derive(Debug)]
pub(super) struct BootstrapState {
    /// The commands still to be sent to placement, in reverse order.
    commands: Vec<Command>,
    /// The time at which the current command was last sent.
    sent_at: Option<Duration>,
    regions: Vec<Region>,
    is_done: bool,
    /// The network conditions that apply after the bootstrap.
    conditions: Conditions,
}

impl BootstrapState {
    pub(super) fn new(weather: Conditions) -> BootstrapState {
        BootstrapState {
            commands: Vec::new(),
            sent_at: None,
            regions: Vec::new(),
            is_done: false,
            conditions: weather,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }
}

impl World {
    /// Starts all processes and begins the bootstrap.
    pub(super) fn start_bootstrap(&mut self) -> Result<(), String> {
        for at in self.addresses() {
            self.start(at)?;
        }
        if self.members.is_empty() {
            let stores: Vec<StoreId> = self.store_ids().take(PEERS).collect();
            self.bootstrap.regions = self.first_regions(&stores);
            self.finish_bootstrap();
            return Ok(());
        }
        self.plan_bootstrap()?;
        self.context
            .schedule
            .after(POLL_INTERVAL, SimEvent::Bootstrap);
        Ok(())
    }

    /// Prepares the bootstrap commands for placement, in reverse order.
    fn plan_bootstrap(&mut self) -> Result<(), String> {
        let stores: Vec<StoreId> = self.store_ids().collect();
        let first = stores[0];
        // Start either with one peer per region, as a real store does, and let placement add the
        // others, or with all peers already in place.
        let alone = self.context.random.chance(2);
        let holders: Vec<StoreId> = if alone {
            vec![first]
        } else {
            stores.iter().copied().take(PEERS).collect()
        };
        let mut regions = self.first_regions(&holders);
        let at_bootstrap: Vec<Region> = regions
            .iter()
            .map(|region| Region {
                peers: vec![region.peers[0]],
                ..region.clone()
            })
            .collect();
        for region in &mut regions {
            // Each additional peer counts as one addition and one promotion.
            region.epoch.conf_ver += 2 * (region.peers.len() as u64 - 1);
        }
        self.bootstrap.regions = regions;
        let settings = Settings {
            disconnected_after_ms: 2_000,
            down_after_ms: if self.context.random.chance(2) {
                2_500
            } else {
                600_000
            },
            leader_settle_ms: self.context.random.between(100, 3_000),
            gc_life_ms: self.context.random.between(1_000, 5_000),
            joint_changes: self.context.random.chance(2) && self.setup.allows("joint"),
            ..Settings::default()
        };
        let record = |store| {
            record(
                store,
                self.context
                    .identities
                    .incarnation(store)
                    .expect("it has started"),
            )
        };
        let others = stores[1..].iter().rev();
        let mut commands = vec![Command::ChangeSettings(settings)];
        commands.extend(others.map(|store| Command::PutStore(record(*store))));
        commands.push(Command::Bootstrap {
            store: record(first),
            regions: at_bootstrap,
        });
        commands.push(Command::ReserveIds {
            count: BOOTSTRAP_IDS,
        });
        self.bootstrap.commands = commands;
        let reserved = FIRST_STORE..FIRST_STORE + u64::from(BOOTSTRAP_IDS);
        let placement = &mut self.context.invariants.placement;
        placement.on_ids(reserved, placement.floor())
    }

    /// Sends the next bootstrap command to placement, or resends it after a timeout.
    pub(super) fn step_bootstrap(&mut self) {
        let now = self.context.now();
        let Some(command) = self.bootstrap.commands.last().cloned() else {
            return;
        };
        let is_due = self
            .bootstrap
            .sent_at
            .is_none_or(|at| now >= at + RESEND_TIMEOUT);
        if is_due && let Some(member) = self.serving_member() {
            self.bootstrap.sent_at = Some(now);
            let question = Question::Command(command);
            self.context
                .send_to_placement(Caller::Operator, member, 0, question);
        }
        self.context
            .schedule
            .after(POLL_INTERVAL, SimEvent::Bootstrap);
    }

    /// Handles placement's response to a bootstrap command.
    pub(super) fn on_bootstrap_reply(&mut self, reply: &Applied) -> Result<(), String> {
        if let Applied::Refused(refusal) = reply {
            return Err(format!("the cluster cannot be founded: {refusal}"));
        }
        self.bootstrap.commands.pop();
        self.bootstrap.sent_at = None;
        if self.bootstrap.commands.is_empty() {
            self.finish_bootstrap();
            for index in 0..self.stores.len() {
                let outcome = self.stores[index].join(&mut self.context);
                self.on_work_result(store_id(index), outcome)?;
            }
        }
        Ok(())
    }

    /// Creates the first regions, and starts the clients and the faults.
    fn finish_bootstrap(&mut self) {
        self.bootstrap.is_done = true;
        self.safety_until = self.context.now() + self.setup.safety_phase();
        self.context.network.heal(Some(self.bootstrap.conditions));
        for region in self.bootstrap.regions.clone() {
            self.create_peers(&region);
        }
        for client in 0..self.clients.len() {
            let delay = Duration::from_millis(self.context.random.below(300));
            let begin = SimEvent::Begin { client };
            self.context.schedule.after(delay, begin);
            if !self.members.is_empty() {
                let draw = SimEvent::RequestTimestamps { client };
                self.context.schedule.after(delay, draw);
            }
        }
        let place = self.context.backups.clone();
        self.with_bank(|bank| bank.open(place));
        self.schedule_loss_of_placement();
        match self.drill {
            Some(_) => self.context.schedule.after(Duration::ZERO, SimEvent::Drill),
            None if self.network_drill.is_some() => self
                .context
                .schedule
                .after(Duration::ZERO, SimEvent::NetworkDrill),
            None if self.has_wipes => self.begin_wipes(),
            None if self.rot_drill.is_some() => self
                .context
                .schedule
                .after(Duration::ZERO, SimEvent::RotDrill),
            None if self.pin_drill.is_some() => self
                .context
                .schedule
                .after(Duration::ZERO, SimEvent::PinDrill),
            None if self.tail_drill.is_some() => self
                .context
                .schedule
                .after(Duration::ZERO, SimEvent::TailDrill),
            None if self.has_small_disks() => self
                .context
                .schedule
                .after(Duration::ZERO, SimEvent::SpaceDrill),
            None => self.next_fault(),
        }
        if !self.script.is_empty() {
            self.context
                .schedule
                .after(Duration::ZERO, SimEvent::Script);
        }
    }

    /// Creates each peer of a region on its store.
    fn create_peers(&mut self, region: &Region) {
        let state = RegionState {
            region: region.clone(),
            // A lone peer acknowledges no writes until placement has added the others.
            open: region.peers.len() == PEERS,
            machine: Bytes::new(),
            ..RegionState::default()
        };
        for peer in region.peers.clone() {
            let birth = BirthParams {
                peer,
                state: state.clone(),
            };
            self.post(peer.store, Event::Create(birth));
        }
    }

    /// Returns the initial regions, each with a voter on each of `stores`.
    fn first_regions(&mut self, stores: &[StoreId]) -> Vec<Region> {
        let count = self.size.first_regions;
        let mut bounds = vec![Bytes::new()];
        for number in 1..count {
            let key = &self.keys[number * self.keys.len() / count];
            bounds.push(Bytes::from(key.clone()));
        }
        bounds.push(Bytes::new());
        let pairs: Vec<(Bytes, Bytes)> = bounds
            .windows(2)
            .map(|pair| (pair[0].clone(), pair[1].clone()))
            .collect();
        pairs
            .into_iter()
            .map(|(start, end)| Region {
                id: GroupId(self.ids.next()),
                start,
                end,
                epoch: RegionEpoch::FIRST,
                peers: stores
                    .iter()
                    .map(|store| Peer::voter(PeerId(self.ids.next()), *store))
                    .collect(),
            })
            .collect()
    }
}

fn record(store: StoreId, incarnation: u64) -> StoreRecord {
    StoreRecord {
        id: store,
        address: address(store),
        peer_address: String::new(),
        status_address: String::new(),
        version: String::new(),
        labels: BTreeMap::new(),
        incarnation,
        start_number: 1,
        process: 0,
        life: StoreLifecycle::Serving,
    }
}
