//! Plays one row of the table, and checks which site accepts writes.

use std::time::Duration;

use futures::FutureExt;
use tinykv_archive::{Moment, orders};
use tinykv_backup::{Keys, Location, Restriction};
use tinykv_proto::archive::{Adoption, Promotion, Record, Role};

use super::table::{Archive, Command, Primary, Row};
use super::{Site, Sites};
use crate::archives::{SITE_TIMING, URL};

const KEEP_MS: u64 = 3_600_000;
const TWO_DAYS_MS: i64 = 2 * 24 * 3_600_000;

/// The time within which a site reacts: a search that was abandoned, a heartbeat and an election.
const REACTION_TIME: Duration = Duration::from_millis(1_500);

/// The time for which a site is watched for writes.
const WATCH_TIME: Duration = Duration::from_millis(700);

impl Sites<'_> {
    pub(super) fn play(&mut self, row: Row) -> Result<(), String> {
        self.set_up(row)?;
        self.disturb_times(row)?;
        if self.random.chance(4) {
            self.roll_back(Site::New, row)?;
        }

        // The disaster.
        if row.archive == Archive::Gap {
            self.lose_a_batch(row)?;
        }
        self.damage_primary(row)?;
        self.set_archive_away(row.archive);

        // The command, first with the archive as it is, and then after its return.
        self.give_command(row)?;
        if row.command == Command::Force || row.command == Command::Copy {
            self.await_promotion(row)?;
        }
        if row.is_away() {
            self.run_for(REACTION_TIME)?;
            if !matches!(row.primary, Primary::Down | Primary::SwitchedOver) {
                self.expect_writes("B9: the old primary of an unreachable archive")?;
            }
            self.set_archive_away(Archive::Whole);
            self.restart_coordinators()?;
        }
        if row.command == Command::Promote && row.promotes() {
            self.await_promotion(row)?;
        }

        // The outcome.
        if row.primary == Primary::Down {
            self.at(Site::Old, |it| it.start_all(Vec::from_iter(it.store_ids())))?;
        }
        self.run_for(REACTION_TIME)?;
        if !row.promotes() && self.record(Site::New)?.role() != Role::Standby {
            return Err("B11: the standby was promoted".to_owned());
        }
        if row.fences() {
            self.check_fence()?;
        } else if row.primary != Primary::SwitchedOver {
            self.expect_writes("B11: the old primary, which no promotion has fenced,")?;
        }
        self.check_archive()
    }

    /// Starts both clusters, the archive and the standby. It uses no randomness that depends on later events.
    pub(super) fn set_up(&mut self, row: Row) -> Result<(), String> {
        let mut place = Location::in_memory();
        if row.primary == Primary::NoKeys || self.random.chance(2) {
            place = place.with_keys(Keys::parse(&"7".repeat(64)).expect("it is valid"));
        }
        for site in [Site::Old, Site::New] {
            self.archives(site).storage.view().place = place.clone();
        }
        if row.primary == Primary::ClockAhead {
            self.world(Site::Old).set_wall_offset(TWO_DAYS_MS);
        }
        self.bootstrap()?;
        self.start_archive(Some(KEEP_MS))?;
        let archive = self.archives(Site::Old).storage.archive();
        let point = self.call(Site::Old, "liveness: a search", |_| {
            async move { archive.find(Moment::Latest, &SITE_TIMING).await }.boxed()
        });
        let point = point?.map_err(|error| format!("B8: {error}"))?;
        let until = if row.command == Command::Copy {
            point.cut.timestamp
        } else {
            0
        };
        self.order(Site::New, move |it| {
            orders::load(it, URL, point.base, until, &[]);
            Ok(())
        })?;
        let is_loaded = move |it: &Record| {
            it.cut
                .is_some_and(|cut| cut.timestamp >= point.cut.timestamp)
        };
        self.wait_until(Site::New, "liveness: the standby's load", is_loaded)
            .map(drop)
    }

    pub(super) fn start_archive(&mut self, keep_ms: Option<u64>) -> Result<(), String> {
        let options = orders::Options {
            keep_ms,
            ..orders::Options::default()
        };
        self.call(Site::Old, "liveness: `archive start`", move |it| {
            it.start(options).boxed()
        })?;
        let record =
            self.wait_until(Site::Old, "liveness: the base", |it| it.restorable_from > 0)?;
        match record.target {
            Some(target) if target.keep_ms == KEEP_MS => Ok(()),
            target => Err(format!("B15: the archive's options have become {target:?}")),
        }
    }

    fn order(
        &mut self,
        site: Site,
        change: impl Fn(&mut Record) -> Result<(), tinykv_backup::Error> + Send + Sync + 'static,
    ) -> Result<(), String> {
        self.call(site, "liveness: an order", |it| {
            async move { it.order(&change).await }.boxed()
        })
    }

    /// Removes a batch, while the standby is behind it.
    fn lose_a_batch(&mut self, row: Row) -> Result<(), String> {
        let storage = self.archives(Site::New).storage.clone();
        storage.view().is_lost = true;
        let lost = self.record(Site::Old)?.batch + 2;
        self.wait_until(Site::Old, "liveness: a batch", move |it| it.batch > lost)?;
        // A switch-over needs the batches since the last full one.
        if row.primary == Primary::SwitchedOver {
            self.switch_over()?;
        }
        let place = storage.archive().place;
        let removed = place.delete(&format!("batches/{lost:012}")).now_or_never();
        assert_eq!(removed, Some(Ok(())), "it is in memory");
        storage.view().is_lost = false;
        Ok(())
    }

    fn damage_primary(&mut self, row: Row) -> Result<(), String> {
        let archives = self.archives(Site::Old);
        match row.primary {
            Primary::Healthy | Primary::ClockAhead => {}
            Primary::LostRegion => self.at(Site::Old, |world| {
                let (region, _) = world
                    .find_newest_region(|it| it.start.is_empty())
                    .expect("it has one");
                archives.site().lost_region = Some(region.id);
                let leader = world.leader(region.id).map(|it| world.stores[it].host.id);
                world.stop_all(leader);
                world.start_all(leader)
            })?,
            Primary::NoCoordinator => archives.site().has_no_coordinator = true,
            Primary::PlacementDown => self.at(Site::Old, |it| it.stop_all(it.member_ids())),
            Primary::NoKeys => archives.storage.view().lacks_keys = true,
            Primary::ReadOnly => archives.storage.view().restriction = Some(Restriction::ReadOnly),
            Primary::ListOnly => archives.storage.view().restriction = Some(Restriction::ListOnly),
            Primary::Down => self.at(Site::Old, |it| it.stop_all(it.addresses())),
            Primary::Left | Primary::Returned => {
                self.call(Site::Old, "B15: `archive stop`", |it| it.stop().boxed())?;
                if row.primary == Primary::Returned {
                    self.start_archive(Some(KEEP_MS))?;
                }
            }
            Primary::RolledBack => self.roll_back_primary(row)?,
            Primary::SwitchedOver => self.switch_over()?,
        }
        // The stores learn of a new secret with a heartbeat, and elect new leaders.
        self.run_for(REACTION_TIME)
    }

    fn switch_over(&mut self) -> Result<(), String> {
        self.order(Site::Old, orders::switch_over)?;
        let is_done = |it: &Record| it.role() == Role::Standby;
        self.wait_until(Site::Old, "B10: the switch-over", is_done)
            .map(drop)
    }

    /// Returns the primary to an earlier time, and checks that its archive and its standby notice that.
    fn roll_back_primary(&mut self, row: Row) -> Result<(), String> {
        let before = self.record(Site::Old)?;
        self.roll_back(Site::Old, row)?;
        let is_new = move |it: &Record| it.series > before.series && it.restorable_from > 0;
        self.wait_until(
            Site::Old,
            "B12: the series of a cluster that has gone back",
            is_new,
        )?;
        if row.command != Command::Copy && row.archive != Archive::Gap {
            let is_informed = |it: &Record| it.error.contains("gone back in time");
            self.wait_until(
                Site::New,
                "B12: the wait for the standby's error",
                is_informed,
            )?;
        }
        Ok(())
    }

    /// Makes the archive hang or vanish for both sites. In any other state, it returns.
    fn set_archive_away(&mut self, state: Archive) {
        for site in [Site::Old, Site::New] {
            let archives = self.archives(site);
            archives.storage.view().is_lost = state == Archive::Lost;
            archives.storage.view().is_silent = state == Archive::Hanging;
        }
    }

    fn give_command(&mut self, row: Row) -> Result<(), String> {
        let storage = self.archives(Site::New).storage.clone();
        let was_silent = storage.view().is_silent;
        storage.view().is_silent |= row.command == Command::Cancel;
        // A copy is forced only to accept a clock that is ahead.
        let is_forced = row.command == Command::Force
            || row.command == Command::Copy && row.primary == Primary::ClockAhead;
        let promotion = if is_forced {
            Promotion::Forced
        } else {
            Promotion::Requested
        };
        self.order(Site::New, move |it| {
            orders::promote(it, promotion, None)?;
            it.source.get_or_insert_default().adoption = Some(Adoption {
                is_forced,
                ..Adoption::default()
            });
            Ok(())
        })?;
        if row.command == Command::Cancel {
            self.run_for(REACTION_TIME)?;
            self.order(Site::New, orders::cancel)?;
            storage.view().is_silent = was_silent;
        }
        Ok(())
    }

    /// Waits for the promotion, and checks its data and its claim.
    fn await_promotion(&mut self, row: Row) -> Result<(), String> {
        let record = self.wait_until(Site::New, "B13: the promotion", |it| {
            it.role() == Role::Primary
        })?;
        let (promoted_at, origin) = (self.now(), record.origin);
        self.wait_until(Site::New, "B13: the opening", |it| it.is_entered)?;
        let old = self.archives(Site::Old);
        self.call(Site::New, "liveness: a timestamp", move |it| {
            async move { it.check_promotion(&old, origin).await }.boxed()
        })?;
        let has_fenced = origin.is_some_and(|it| it.has_fenced);
        if row.claims().is_some_and(|it| it != has_fenced) {
            return Err(format!("B11: the promotion ended with {origin:?}"));
        }
        if has_fenced {
            self.home.context.report.probe("fence_acknowledged");
            self.expect_refusals(
                promoted_at,
                "the old primary, which has acknowledged its fence,",
            )?;
        }
        Ok(())
    }

    /// Checks that the old primary stops, stays stopped without placement and archive, and can be reopened.
    fn check_fence(&mut self) -> Result<(), String> {
        let stopped_at = self.now();
        self.expect_refusals(stopped_at, "the old primary")?;
        let archives = self.archives(Site::Old);
        archives.storage.view().is_silent = true;
        self.at(Site::Old, |world| {
            world.stop_all(world.addresses());
            world.start_all(Vec::from_iter(world.store_ids()))
        })?;
        self.run_for(REACTION_TIME)?;
        self.expect_refusals(stopped_at, "the old primary, after a restart,")?;

        // Every fault ends.
        *archives.site() = Default::default();
        archives.storage.heal();
        self.at(Site::Old, |it| it.start_all(it.addresses()))?;
        self.restart_coordinators()?;
        self.wait_until(Site::Old, "B11: the wait for the role", |it| {
            it.role() == Role::Fenced
        })?;
        self.expect_refusals(stopped_at, "the old primary, once it is whole,")?;
        self.order(Site::Old, |it| orders::promote(it, Promotion::Forced, None))?;
        self.run_for(REACTION_TIME)?;
        self.home.context.report.probe("fence_lifted");
        self.expect_writes("B11: the old primary, whose fence was lifted,")
    }

    /// Checks that the old primary refuses clients, and has accepted no write since a time.
    fn expect_refusals(&mut self, since: Duration, subject: &str) -> Result<(), String> {
        let (archives, began) = (self.archives(Site::Old), self.now());
        while archives.site().refused_at <= began {
            self.run_for(WATCH_TIME)?;
            if archives.ledger().has_write_between(since, self.now()) {
                return Err(format!(
                    "B11: {subject} has accepted a write after {since:?}"
                ));
            } else if self.now() > began + super::COMMAND_TIME_MAX {
                return Err(format!("liveness: {subject} answers no client"));
            }
        }
        Ok(())
    }

    /// Checks that the old primary accepts writes. `subject` begins the message.
    fn expect_writes(&mut self, subject: &str) -> Result<(), String> {
        let (archives, began) = (self.archives(Site::Old), self.now());
        while !archives.ledger().has_write_between(began, self.now()) {
            if self.now() > began + super::COMMAND_TIME_MAX {
                return Err(format!("{subject} accepts no write"));
            }
            self.run_for(WATCH_TIME)?;
        }
        Ok(())
    }

    /// Checks that every offered cut has its data, and that a verification finds only the lost batch.
    fn check_archive(&mut self) -> Result<(), String> {
        let checked = self.call(Site::Old, "liveness: a verification", |it| {
            async {
                it.check_offers().await?;
                it.storage.archive().verify(&|_| {}).await
            }
            .boxed()
        });
        let findings = checked?.map_err(|error| format!("B8: {error}"))?;
        match &findings.damage[..] {
            [] => Ok(()),
            [lost] if lost.to_string().contains("/batches/") => Ok(()),
            damage => Err(format!("B12: the archive has {damage:?}")),
        }
    }
}
