//! Generates a seed's cluster, clients and plan of faults.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_env::Prng;
use tinykv_machine::apply::StoreMachine;
use tinykv_replica::StoreId;

use super::super::client::{Client, ReplicaChoice};
use super::super::event::Context;
use super::super::faults::Plan;
use super::super::feeds::Source;
use super::super::host::Host;
use super::super::network::{Conditions, Network};
use super::super::observed_machine::ObservedMachine;
use super::super::placement::{Contacts, Member};
use super::super::setup::Setup;
use super::super::store::{FIRST_STORE, Store, store_id};
use super::super::transactions::Bank;
use super::super::units::{self, Scenario, UnitSettings};
use super::super::workload::{self, Keys};
use super::accidents::Accidents;
use super::bootstrap::{BootstrapState, Ids};
use super::drill::Drill;
use super::focus::{self, Focus};
use super::network_drill::NetworkDrill;
use super::pin_drill::PinDrill;
use super::plots::Plot;
use super::rebuild::{self, RebuildPhase};
use super::rot_drill::RotDrill;
use super::script::Script;
use super::size::Size;
use super::space_drill;
use super::tail_drill::TailDrill;
use super::{BOOTSTRAP_TIMEOUT, World};
use crate::capacities::Capacities;

impl World {
    pub(crate) fn new(seed: u64, setup: &Setup, keep_trace: bool) -> World {
        let mut random = Prng::new(seed);
        let mut size = Size::generate(setup.profile, &mut random);
        let drill = Drill::for_seed(seed, setup, &mut random);
        let network_drill = NetworkDrill::of(seed, setup);
        let (rot_drill, tail_drill) = (RotDrill::of(seed, setup), TailDrill::of(seed, setup));
        let pin_drill = PinDrill::of(seed, setup);
        let is_drill = drill.is_some() || rot_drill.is_some() || tail_drill.is_some();
        let is_drill = is_drill || network_drill.is_some() || pin_drill.is_some();
        let has_sites = focus::has_sites(seed, setup.profile);
        let is_drill = is_drill || has_sites || space_drill::is_drill(seed, setup.profile);
        let setup = &if is_drill {
            Drill::without_other_faults(setup)
        } else {
            rebuild::restrict_faults(seed, setup)
        };
        let mut weather = Conditions::generate(&mut random).restricted_to(setup);
        if is_drill {
            let members = network_drill.as_ref().map(NetworkDrill::members);
            size.members = members.unwrap_or(size.members);
            (size.stores, weather) = (3, Conditions::HEALTHY);
        }
        size = rot_drill.as_ref().map_or(size, |drill| drill.resize(size));
        size = tail_drill.as_ref().map_or(size, |drill| drill.resize(size));
        size = pin_drill.as_ref().map_or(size, |_| PinDrill::resize(size));
        size = space_drill::resize(seed, setup.profile, size);
        let focus = Focus::of(seed, setup.profile);
        if let Some(focus) = focus {
            (size, weather) = (focus.resize(size), Conditions::HEALTHY);
        }
        let plot = Plot::of(seed, setup.profile);
        size = plot.map_or(size, |it| it.resize(size, &mut random));
        let rebuild = RebuildPhase::of(seed, setup);
        if focus::needs_placement(seed, setup.profile) || rebuild.is_some() {
            size = size.with_placement();
        }
        let member_ids: Vec<StoreId> = (1..=size.members).map(StoreId).collect();
        let hosts =
            (0..size.stores).map(|index| store_host(index, &size, focus, setup, &mut random));
        let stores = stores(hosts, network_drill.as_ref(), plot, &member_ids);
        let members = founders(&member_ids, setup, &mut random);
        let kinds = Keys::generate(size.keys_multiplier, &mut random);
        let keys = kinds.all();
        let clients = clients(setup, &keys, &mut random);
        let has_bank = !members.is_empty()
            && !is_drill
            && plot.is_none_or(Plot::keeps_all_writes)
            && (focus::has_archive(seed, setup.profile) || random.chance(2));
        let races_regions = focus == Some(Focus::CommitAfterMerge);
        let bank = (has_bank || races_regions).then(|| bank(focus, &clients, &keys, random.fork()));
        let mut workload = workload::generate(&kinds, clients.len(), &mut random);
        if bank.is_some() {
            workload.allow_transactions();
        }
        let plan = fault_plan(focus, plot, random.fork());
        let steps = plot.map(|it| it.steps(&size, &mut random));
        World {
            context: Context::new(Network::new(Conditions::HEALTHY), random, keep_trace),
            ids: Ids::after(FIRST_STORE + stores.len() as u64),
            bootstrap: BootstrapState::new(weather),
            setup: setup.clone(),
            size,
            removals: BTreeMap::new(),
            faults_due: 0,
            faults_left: u64::MAX,
            stores,
            members,
            newcomers: Vec::new(),
            removals_of_members: Vec::new(),
            contacts: vec![Contacts::new(member_ids); clients.len() + 1],
            clients,
            bank,
            workload,
            plan,
            drill,
            network_drill,
            stops_leaders: focus == Some(Focus::StoppedLeaders),
            has_wipes: focus == Some(Focus::Wipes),
            rebuild,
            rot_drill: None,
            pin_drill,
            tail_drill,
            script: Script::new(steps.unwrap_or_default()),
            accidents: Accidents::default(),
            vanished: BTreeSet::new(),
            keys,
            history: Vec::new(),
            last_writes: 0,
            safety_until: BOOTSTRAP_TIMEOUT,
            healed: None,
            sites_seed: has_sites.then_some(seed),
        }
        .with_units(seed, focus)
        .with_limits(seed, plot)
        .with_program(seed)
        .with_feeds(seed)
        .with_archive(seed)
        .with_replica_reads(seed)
        .with_rot(rot_drill)
        .with_small_disks(seed)
        .with_settings(seed)
    }

    /// Switches on the leases and the logs' records of their syncs, if the seed has them.
    fn with_settings(mut self, seed: u64) -> World {
        self.context.leases = focus::leases(seed);
        self.context.records_watermarks =
            self.tail_drill.is_some() || focus::records_watermarks(seed);
        self
    }

    /// Limits the stores' memory or disks if the seed does.
    fn with_limits(mut self, seed: u64, plot: Option<Plot>) -> World {
        self.context.has_tight_limits = focus::has_tight_limits(seed);
        let generate =
            || Capacities::generate(&self.keys, self.store_ids(), &mut Prng::new(!seed)).into();
        self.context.capacities = (plot == Some(Plot::UnequalDisks)).then(generate);
        self
    }

    /// Lets the clients read at followers if the seed does. Only seeds with placement do.
    fn with_replica_reads(mut self, seed: u64) -> World {
        if focus::reads_at_followers(seed) && !self.members.is_empty() {
            let mut random = Prng::new(!seed);
            for client in &mut self.clients {
                client.replicas = ReplicaChoice::new(random.fork());
            }
            if let Some(bank) = &self.bank {
                bank.set_replicas(ReplicaChoice::new(random));
            }
        }
        self
    }

    /// Replaces all clients with programs if the seed does.
    fn with_program(mut self, seed: u64) -> World {
        if let Some(program) = focus::program(seed, self.setup.profile) {
            self.clients.clear();
            self.bank = Some(
                Bank::new(0, self.keys.clone(), self.context.random.fork()).only_program(program),
            );
        }
        self
    }

    /// Adds watchers if the seed has any. Their writers may replace all other clients.
    fn with_feeds(mut self, seed: u64) -> World {
        let random = &mut self.context.random;
        let source = if focus::has_only_feeds(seed, self.setup.profile) {
            self.clients.clear();
            self.bank = Some(Bank::new(0, Vec::new(), random.fork()));
            Source::Writers
        } else if !focus::may_add_watchers(seed) {
            return self;
        } else if self.context.units.is_some() {
            Source::Units
        } else {
            Source::Clients
        };
        if let Some(bank) = &mut self.bank {
            self.context.feeds = Some(bank.add_feeds(self.keys.clone(), source, random));
            for store in &mut self.stores {
                store.host.config.observe_writes = true;
            }
        }
        self
    }

    /// Replaces all clients and their keys with those of [`units`], if the seed has units.
    fn with_units(mut self, seed: u64, focus: Option<Focus>) -> World {
        if !focus::has_units(seed, self.setup.profile) {
            return self;
        }
        let random = &mut self.context.random;
        self.context.units = Some(UnitSettings::generate(random));
        self.clients.clear();
        for store in &mut self.stores {
            store.host.config.observe_writes = true;
        }
        self.keys = units::KEYS.map(str::to_owned).into();
        let scenario = match focus {
            Some(Focus::LaggingCoordinator) => Scenario::PageRaces,
            Some(Focus::Contention | Focus::Outages) => Scenario::Connections,
            Some(Focus::StoppedLeaders) => Scenario::LoneCommands,
            _ => Scenario::Calls,
        };
        self.bank = Some(Bank::new(0, Vec::new(), random.fork()).only_units(scenario));
        self
    }
}

fn clients(setup: &Setup, keys: &[String], random: &mut Prng) -> Vec<Client> {
    let (fewest, most) = setup.profile.clients();
    let mut clients: Vec<Client> = (0..random.between(fewest, most) as usize)
        .map(|id| Client::new(id, keys.to_vec(), random.fork()))
        .collect();
    clients.truncate(
        setup
            .clients
            .map_or(usize::MAX, |most| most.max(1) as usize),
    );
    clients
}

fn bank(focus: Option<Focus>, clients: &[Client], keys: &[String], random: Prng) -> Bank {
    let bank = Bank::new(clients.len(), keys.to_vec(), random);
    match focus {
        Some(Focus::CommitAfterMerge) => bank.only_region_races(),
        _ => bank,
    }
}

fn fault_plan(focus: Option<Focus>, plot: Option<Plot>, random: Prng) -> Plan {
    match (focus, plot) {
        (Some(focus @ Focus::Outages), _) => Plan::of_kinds(focus.faults().to_vec(), random),
        (Some(focus), _) => Plan::frequent(focus.faults(), random),
        (_, Some(plot)) => Plan::of_kinds(plot.faults(), random),
        _ => Plan::generate(random),
    }
}

fn founders(ids: &[StoreId], setup: &Setup, random: &mut Prng) -> Vec<Member> {
    let hosts = ids
        .iter()
        .map(|id| Host::new(*id, random).restricted_to(setup));
    hosts.map(|host| Member::founder(host, ids)).collect()
}

pub(super) fn store_host(
    index: usize,
    size: &Size,
    focus: Option<Focus>,
    setup: &Setup,
    random: &mut Prng,
) -> Host<ObservedMachine<StoreMachine>> {
    let mut host = Host::new(store_id(index), random);
    if focus == Some(Focus::SnapshotAfterSplit) {
        host.provoke_snapshots();
    }
    if focus == Some(Focus::LaggingFollower) && index == 0 {
        // Slow enough to trail a split, and fast enough to be waited for.
        host.computer.sync_time = Duration::from_millis(random.between(6, 20));
    }
    if matches!(focus, Some(Focus::Contention | Focus::StoppedLeaders)) {
        // These crashes would leave the clients few chances to race.
        host.computer.fails_in_jobs = false;
        host.computer.fails_in_joint = false;
    }
    let mut host = host.restricted_to(setup);
    if setup.allows("sleep") {
        host.config.hibernate_after_ticks = size.hibernate_after;
    }
    host.withholds_one_in = size.withholds_one_in;
    if setup.allows("shards") {
        host.shard_count = size.shards;
    }
    host.config.uses_support = size.uses_support && setup.allows("support");
    host
}

/// Puts a store on each host.
fn stores(
    hosts: impl Iterator<Item = Host<ObservedMachine<StoreMachine>>>,
    network_drill: Option<&NetworkDrill>,
    plot: Option<Plot>,
    member_ids: &[StoreId],
) -> Vec<Store> {
    // A store whose log is often full reports that it has no space.
    let has_large_log = network_drill.is_some() || plot == Some(Plot::UnequalDisks);
    hosts
        .map(|it| {
            if has_large_log {
                it.with_large_log()
            } else {
                it
            }
        })
        .map(|host| Store::new(host, Contacts::new(member_ids.to_vec())))
        .collect()
}
