//! Checks that regions have leaders while a fault of the network lasts (A3, A4).
//!
//! Other seeds check liveness only after all faults are healed. A drill has three stores and no other
//! fault.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_env::CrashMode;
use tinykv_raft::GroupId;
use tinykv_replica::PeerRole;

use super::super::event::SimEvent;
use super::super::network::Conditions;
use super::super::setup::Setup;
use super::super::store::store_id;
use super::World;

/// One seed in this many is a network drill.
const SEEDS_PER_DRILL: u64 = 50;

/// The interval between checks of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time for which the fault lasts.
const FAULT_TIME: Duration = Duration::from_secs(5);

/// The bandwidth of a thin link, and the size of the value that occupies it for most of that time.
const THIN_BYTES_PER_S: u64 = 2 << 20;
const VALUE_BYTES: u64 = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Placement and the first store vanish, and the second store has never heard of the third.
    Newcomer,
    /// Placement and the first store vanish, and the third restarts at another address.
    Moved,
    /// A large value occupies every link.
    ThinLinks,
}

/// The state of a network drill.
#[derive(Debug)]
pub(super) struct NetworkDrill {
    fault: Fault,
    /// The end of the fault, and the store that led each region at its start.
    injected: Option<(Duration, Leaders)>,
}

type Leaders = BTreeMap<GroupId, Option<usize>>;

impl NetworkDrill {
    /// Returns the seed's drill, or `None` if it has none.
    pub(super) fn of(seed: u64, setup: &Setup) -> Option<NetworkDrill> {
        let fault = [Fault::Newcomer, Fault::Moved, Fault::ThinLinks]
            [(seed / SEEDS_PER_DRILL % 3) as usize];
        let is_drill = seed % SEEDS_PER_DRILL == 30 && setup.profile.expects_full_coverage();
        is_drill.then_some(NetworkDrill {
            fault,
            injected: None,
        })
    }

    /// Returns the number of placement members. With none, no leader is moved on purpose.
    pub(super) fn members(&self) -> u64 {
        u64::from(self.fault != Fault::ThinLinks)
    }
}

impl World {
    /// Injects the fault once the cluster is complete, and checks the leaders until it ends.
    pub(super) fn step_network_drill(&mut self) -> Result<(), String> {
        let mut drill = self.network_drill.take().expect("the seed is a drill");
        let (regions, now) = (self.newest_regions(), self.context.now());
        let leaders: Leaders = regions.keys().map(|it| (*it, self.leader(*it))).collect();
        let all_are_led = !leaders.is_empty() && leaders.values().all(Option::is_some);
        let is_complete = regions.values().all(|region| {
            region
                .peers
                .iter()
                .filter(|it| it.role == PeerRole::Voter)
                .count()
                == 3
        });
        match (&drill.injected, drill.fault) {
            (None, fault) if all_are_led && is_complete && self.context.report.succeeded > 20 => {
                self.inject_network_fault(fault)?;
                drill.injected = Some((now + FAULT_TIME, leaders));
            }
            (Some((_, before)), Fault::ThinLinks) if *before != leaders => {
                return Err(format!(
                    "A4: the leaders {before:?} became {leaders:?} on thin links"
                ));
            }
            (Some((end, _)), fault) if now >= *end => {
                if !all_are_led {
                    return Err(format!(
                        "A3: without placement ({fault:?}), the leaders are {leaders:?}"
                    ));
                }
                self.context.report.probe("network_drill_passed");
                self.safety_until = now;
                return Ok(());
            }
            _ => {}
        }
        self.network_drill = Some(drill);
        self.context
            .schedule
            .after(POLL_INTERVAL, SimEvent::NetworkDrill);
        Ok(())
    }

    fn inject_network_fault(&mut self, fault: Fault) -> Result<(), String> {
        self.context.trace(format_args!("drill: {fault:?}"));
        let stores @ [first, second, third] = [0, 1, 2].map(store_id);
        if fault == Fault::ThinLinks {
            let (now, network) = (self.context.now(), &mut self.context.network);
            network.heal(Some(Conditions {
                bytes_per_s: THIN_BYTES_PER_S,
                ..Conditions::HEALTHY
            }));
            for from in stores {
                for to in stores {
                    network.enqueue(from.0, to.0, VALUE_BYTES, now);
                }
            }
            return Ok(());
        }
        self.vanish(self.members[0].host.id, CrashMode::KeepAll);
        self.vanish(first, CrashMode::KeepAll);
        if fault == Fault::Newcomer {
            self.context.addresses.forget(second, third);
            return Ok(());
        }
        self.stop(third, CrashMode::KeepAll);
        self.context
            .addresses
            .relocate(third, None, &mut self.context.random);
        self.start(third)
    }
}
