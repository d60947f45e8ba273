//! Two sites with an operator: a primary and its standby, which share an archive (B8, B9, B11 to B13, B15).
//!
//! Each site is a whole cluster with a schedule of its own. The two advance in turn, in slices that are far
//! shorter than any interval of theirs. The seed selects a row of the `table`, and the `story` plays it
//! and checks the outcome. Before that, `times` disturbs the clock or the cuts, and checks every restore.
//!
//! A rollback of all volumes needs no copy of them. The same seed gives the same run, so a second run of
//! the beginning supplies the cluster as it was, with the records of its invariants.

mod story;
mod table;
mod times;

use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tinykv_env::{CrashMode, Prng};
use tinykv_proto::archive::Record;
use tinykv_replica::StoreId;

use super::focus::SEEDS_PER_FOCUS;
use super::{BOOTSTRAP_TIMEOUT, World};
use crate::archives::{Archives, Script};
use crate::transactions::Bank;

#[cfg(test)]
pub(crate) use table::seeds as table_seeds;

/// The time for which one site runs before the other catches up.
const SLICE: Duration = Duration::from_millis(5);

/// The time limit of an operator's command, and of a state that it waits for.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(8);

/// The distance between the seeds of the two sites, which keeps the remainders of a seed.
const SEED_DISTANCE: u64 = SEEDS_PER_FOCUS << 41;

/// One of the two clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Site {
    /// The primary at first.
    Old = 0,
    New = 1,
}

struct Sites<'a> {
    /// The world of the seed, which holds the trace and the report of both sites.
    home: &'a mut World,
    worlds: [World; 2],
    /// The site that has borrowed those.
    running: Option<Site>,
    seed: u64,
    random: Prng,
}

/// Runs a seed. `home` itself does not run.
pub(super) fn run(home: &mut World, seed: u64) -> Result<(), String> {
    let row = table::Row::of(seed);
    home.context.trace(format_args!("two sites: {row:?}"));
    let mut sites = Sites::new(home, seed);
    let outcome = sites.play(row);
    sites.home.context.report.simulated = sites.now();
    outcome.map_err(|violation| format!("{violation} (in {row:?})"))
}

impl<'a> Sites<'a> {
    fn new(home: &'a mut World, seed: u64) -> Sites<'a> {
        let site = |number: u64| {
            let seed = seed % SEED_DISTANCE + number * SEED_DISTANCE;
            World::new(seed, &home.setup, false).into_site()
        };
        Sites {
            worlds: [site(1), site(2)],
            home,
            running: None,
            seed,
            random: Prng::new(seed),
        }
    }

    fn now(&self) -> Duration {
        self.worlds[0].context.now()
    }

    fn world(&mut self, site: Site) -> &mut World {
        &mut self.worlds[site as usize]
    }

    fn archives(&self, site: Site) -> Arc<Archives> {
        let archives = self.worlds[site as usize].context.archives.clone();
        archives.expect("each site has them")
    }

    /// Acts on one site, which writes to the common trace and report meanwhile.
    fn at<T>(&mut self, site: Site, action: impl FnOnce(&mut World) -> T) -> T {
        self.swap_records(site);
        self.running = Some(site);
        let outcome = action(self.world(site));
        self.running = None;
        self.swap_records(site);
        outcome
    }

    fn swap_records(&mut self, site: Site) {
        let (home, own) = (
            &mut self.home.context,
            &mut self.worlds[site as usize].context,
        );
        std::mem::swap(&mut home.trace, &mut own.trace);
        std::mem::swap(&mut home.report, &mut own.report);
    }

    /// Starts all processes, and waits until both clusters have their regions.
    fn bootstrap(&mut self) -> Result<(), String> {
        for site in [Site::Old, Site::New] {
            self.at(site, World::start_bootstrap)?;
        }
        while !self.worlds.iter().all(|it| it.bootstrap.is_done()) {
            if self.now() > BOOTSTRAP_TIMEOUT {
                return Err(format!("not founded within {BOOTSTRAP_TIMEOUT:?}"));
            }
            self.run_for(SLICE)?;
        }
        Ok(())
    }

    fn run_for(&mut self, time: Duration) -> Result<(), String> {
        let end = self.now() + time;
        while self.now() < end {
            let until = end.min(self.now() + SLICE);
            for site in [Site::Old, Site::New] {
                self.at(site, |it| it.run_until(until))?;
            }
        }
        Ok(())
    }

    /// Runs a command at a site to its end. `subject` begins the message if it has none.
    fn call<T: Send + 'static>(
        &mut self,
        site: Site,
        subject: &str,
        command: impl for<'b> FnOnce(&'b Archives) -> BoxFuture<'b, T> + Send + 'static,
    ) -> Result<T, String> {
        let (archives, (sender, result)) = (self.archives(site), mpsc::channel());
        let task = async move { drop(sender.send(command(&archives).await)) };
        self.at(site, |it| it.with_bank(|bank| bank.spawn(task.boxed())));
        let deadline = self.now() + COMMAND_TIME_MAX;
        while self.now() < deadline {
            if let Ok(result) = result.try_recv() {
                return Ok(result);
            }
            self.run_for(SLICE)?;
        }
        let seen = self.archives(site).last_record();
        Err(format!(
            "{subject} has no end at the {site:?} site: {seen:?}"
        ))
    }

    fn record(&mut self, site: Site) -> Result<Record, String> {
        self.wait_until(site, "liveness: a call to placement", |_| true)
    }

    fn wait_until(
        &mut self,
        site: Site,
        subject: &str,
        is_done: impl Fn(&Record) -> bool + Send + Sync + 'static,
    ) -> Result<Record, String> {
        self.call(site, subject, |it| {
            async move { it.wait_until(&is_done).await }.boxed()
        })
    }

    /// Crashes the coordinators, and starts new ones. Their requests to a silent archive then end, as those
    /// of a real process do after their time limit.
    fn restart_coordinators(&mut self) -> Result<(), String> {
        let both = [Site::Old, Site::New].map(|it| self.archives(it));
        let before = both
            .each_ref()
            .map(|it| std::mem::replace(&mut it.site().has_no_coordinator, true));
        self.run_for(10 * SLICE)?;
        for (archives, before) in both.iter().zip(before) {
            archives.site().has_no_coordinator = before;
        }
        Ok(())
    }

    /// Returns all volumes of a site to their state at the end of [`Sites::set_up`].
    fn roll_back(&mut self, site: Site, row: table::Row) -> Result<(), String> {
        let (seed, now, undone) = (self.seed, self.now(), self.archives(site));
        let mut scratch = World::new(seed, &self.home.setup, false);
        let mut earlier = Sites::new(&mut scratch, seed);
        earlier.set_up(row)?;
        std::mem::swap(self.world(site), earlier.world(site));
        let archives = self.archives(site);
        archives.ledger().add_cuts_of(&undone.ledger());
        *archives.storage.view() = undone.storage.view().clone();
        archives.site().has_no_coordinator = true;
        self.at(site, |world| {
            world.stop_all(world.addresses());
            world.run_until(now)?;
            world.start_all(world.addresses())
        })?;
        archives.site().has_no_coordinator = false;
        self.home.context.report.probe("site_rolled_back");
        Ok(())
    }
}

/// A failed assertion leaves the trace with the site that was running.
impl Drop for Sites<'_> {
    fn drop(&mut self) {
        if let Some(site) = self.running {
            self.swap_records(site);
        }
    }
}

impl World {
    /// Replaces the clients with those of a site, and leaves all faults to the script.
    fn into_site(mut self) -> World {
        self.clients.clear();
        self.faults_left = 0;
        let ends = vec![self.keys[0].clone(), self.keys[self.keys.len() - 1].clone()];
        let bank = self
            .bank
            .insert(Bank::new(0, Vec::new(), self.context.random.fork()));
        self.context.archives = Some(bank.add_archives(Script::Site(ends)));
        self.context.invariants.placement.may_skip = true;
        for store in &mut self.stores {
            store.host.config.observe_writes = true;
            // One entry may replay all writes of the primary.
            store.host.options.wal.segment_bytes = 512 << 10;
        }
        self
    }

    fn run_until(&mut self, until: Duration) -> Result<(), String> {
        while let Some(event) = self.context.schedule.next(until) {
            self.context.report.events += 1;
            self.on_event(event)?;
            self.run_relayed_calls();
        }
        Ok(())
    }

    fn member_ids(&self) -> Vec<StoreId> {
        self.members.iter().map(|it| it.host.id).collect()
    }

    fn stop_all(&mut self, processes: impl IntoIterator<Item = StoreId>) {
        for at in processes {
            if self.host(at).is_running() {
                self.stop(at, CrashMode::KeepAll);
            }
        }
    }

    fn start_all(&mut self, processes: impl IntoIterator<Item = StoreId>) -> Result<(), String> {
        for at in processes {
            if !self.host(at).is_running() {
                self.start(at)?;
            }
        }
        Ok(())
    }

    /// Sets the wall clocks of all machines.
    fn set_wall_offset(&mut self, offset_ms: i64) {
        for at in self.addresses() {
            self.host(at).computer().clock.set_wall_offset(offset_ms);
        }
    }
}
