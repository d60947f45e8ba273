//! Damages the last frames of logs after crashes, and checks that no write is lost (D5, D7).
//!
//! Clients keep working and regions split. Each blow waits until the cluster has recovered from the
//! previous one. The checks of each start show that damage is corrected or reported, and those at the
//! end of every seed that all replicas have caught up.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_env::CrashMode;
use tinykv_replica::StoreId;

use super::super::event::SimEvent;
use super::super::host::{DataLossFault, Frame};
use super::super::invariants::Promise;
use super::super::setup::Setup;
use super::World;
use super::size::Size;

/// One seed in this many is a drill of the log's tail.
const SEEDS_PER_DRILL: u64 = 100;

/// The interval between checks of the cluster. It is no multiple of the timers of a process.
const POLL_INTERVAL: Duration = Duration::from_millis(37);

/// Time limit for the recovery from one blow.
const REPAIR_TIMEOUT: Duration = Duration::from_mins(1);

/// The number of checks that may find no frame for a blow, before it is left out.
const ATTEMPTS_MAX: u32 = 100;

/// The blows, in order. The loss is last, because a later election would hide its effect.
const BLOWS: [Blow; 5] = [Blow::Flip, Blow::Garble, Blow::Flip, Blow::Cut, Blow::Loss];

/// A crash, and the damage to the last synced frame that follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Blow {
    /// All processes lose power, and one bit flips on each. Every start must correct it.
    Flip,
    /// A store is killed, and a byte is inverted. The start must report damage.
    Garble,
    /// A store is killed or loses power, and its file is cut. The start must report damage.
    Cut,
    /// A store loses power, and the frame vanishes. Only the leaders can notice that.
    Loss,
}

/// The state of a drill of the log's tail.
#[derive(Debug)]
pub(super) struct TailDrill {
    members: u64,
    /// The number of blows that are over.
    blows: usize,
    /// The number of checks that have found no frame for the next blow.
    attempts: u32,
    /// The time of the latest blow.
    since: Duration,
    /// Each store's end of the log and durable promises at the previous check.
    earlier: BTreeMap<StoreId, (u64, Vec<Promise>)>,
}

impl TailDrill {
    /// Returns the seed's drill, or `None` if it has none.
    pub(super) fn of(seed: u64, setup: &Setup) -> Option<TailDrill> {
        let is_drill = seed % SEEDS_PER_DRILL == 46 && setup.profile.expects_full_coverage();
        is_drill.then(|| TailDrill {
            members: 1 + 2 * (seed / SEEDS_PER_DRILL % 2),
            blows: 0,
            attempts: 0,
            since: Duration::ZERO,
            earlier: BTreeMap::new(),
        })
    }

    pub(super) fn resize(&self, size: Size) -> Size {
        Size {
            members: self.members,
            keys_multiplier: 1,
            first_regions: 1,
            regions_max: 4,
            ..size
        }
    }
}

impl World {
    /// Waits for the recovery from the latest blow, and then strikes the next one.
    pub(super) fn step_tail_drill(&mut self) -> Result<(), String> {
        let mut drill = self.tail_drill.take().expect("the seed is a drill");
        let now = self.context.now();
        self.safety_until = now + REPAIR_TIMEOUT;
        if now > drill.since + REPAIR_TIMEOUT {
            return Err(format!(
                "D7: no repair within {REPAIR_TIMEOUT:?}: {drill:?}"
            ));
        }
        let are_members_up = self.living_members().all(|it| it.host.running.is_some());
        if are_members_up && self.are_regions_whole() && self.context.report.succeeded > 20 {
            let Some(blow) = BLOWS.get(drill.blows) else {
                self.safety_until = now;
                return Ok(());
            };
            drill.attempts += 1;
            if self.strike_tail(*blow, &mut drill) || drill.attempts == ATTEMPTS_MAX {
                (drill.blows, drill.attempts, drill.since) = (drill.blows + 1, 0, now);
            }
        }
        if self.context.random.chance(30)
            && self.newest_regions().len() < self.size.regions_max
            && let Some((leader, region)) = self.pick_region()
        {
            self.split(leader, &region);
        }
        self.tail_drill = Some(drill);
        self.context
            .schedule
            .after(POLL_INTERVAL, SimEvent::TailDrill);
        Ok(())
    }

    /// Strikes a blow, and returns whether a log was fit for it.
    fn strike_tail(&mut self, blow: Blow, drill: &mut TailDrill) -> bool {
        let stores: Vec<StoreId> = self.store_ids().collect();
        let at = *self.context.random.pick(&stores).expect("there are stores");
        let Some(frame) = self.host(at).last_synced_frame().filter(Frame::has_records) else {
            return false;
        };
        match blow {
            Blow::Flip => self.flip_all_tails(),
            Blow::Garble | Blow::Cut if frame.is_recorded && self.may_lose_data(at) => {
                self.damage_tail(at, &frame, blow);
            }
            Blow::Loss if self.may_lose_tail(at, &frame, drill) => self.lose_tail(at, &frame),
            Blow::Garble | Blow::Cut | Blow::Loss => return false,
        }
        self.context
            .trace(format_args!("drill: {blow:?} at {frame:?} of store {at}"));
        true
    }

    fn flip_all_tails(&mut self) {
        for at in self.addresses() {
            let frame = self.host(at).last_synced_frame();
            self.crash(at, CrashMode::DropUnsynced);
            if let Some(frame) = frame {
                let random = &mut self.context.random;
                let (offset, mask) = (random.below(frame.len), 1 << random.below(8));
                frame.flip(&self.host(at).computer().env, offset, mask);
            }
        }
    }

    fn damage_tail(&mut self, at: StoreId, frame: &Frame, blow: Blow) {
        // After a power cut, only an earlier frame of the file knows its size.
        let loses_power = blow == Blow::Cut && !frame.is_first() && self.context.random.chance(2);
        let mode = if loses_power {
            CrashMode::DropUnsynced
        } else {
            CrashMode::KeepAll
        };
        self.crash(at, mode);
        let offset = self.context.random.below(frame.len);
        let computer = self.host(at).computer();
        computer.data_loss = Some(DataLossFault::DamagedLog);
        if blow == Blow::Cut {
            frame.cut(&computer.env, offset);
            self.context.report.probe("log_file_cut");
        } else {
            frame.flip(&computer.env, offset, 0xff);
            self.context.report.probe("last_frame_garbled");
        }
    }

    /// Returns whether the cluster can survive the unnoticed loss of a frame. The other stores must
    /// have its entries, and it must hold no vote, birth or tombstone.
    fn may_lose_tail(&mut self, at: StoreId, frame: &Frame, drill: &mut TailDrill) -> bool {
        let durable = &self.context.invariants.durable;
        let promises = durable.promises(at);
        let earlier = drill.earlier.insert(at, (frame.position, promises.clone()));
        earlier.is_some_and(|(position, before)| position < frame.position && before == promises)
            && durable.is_replicated_elsewhere(at)
            && self.may_lose_data(at)
    }

    fn lose_tail(&mut self, at: StoreId, frame: &Frame) {
        self.crash(at, CrashMode::DropUnsynced);
        self.context.invariants.durable.on_entries_lost(at);
        let computer = self.host(at).computer();
        computer.data_loss = Some(DataLossFault::LostTail);
        frame.erase(&computer.env);
    }
}
