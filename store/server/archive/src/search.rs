//! Finds the cut for a requested time, or explains why there is none (B8).

use std::collections::BTreeSet;
use std::time::Duration;

use tinykv_backup::Error;
use tinykv_backup::manifest::format_ms;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::{Cut, Period};

use crate::periods::{self, wall_ms};
use crate::{Archive, BaseName, Timing, Window};

/// A request for one cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The newest cut.
    Latest,
    /// The cut for a time on the wall clock, in milliseconds since 1970.
    WallMs(u64),
    /// The cut with this timestamp.
    Cut(u64),
}

/// A cut, and the way to it.
#[derive(Clone, Copy, Debug)]
pub struct RestorePoint {
    /// The base to load.
    pub base: BaseName,
    /// The batch with the cut.
    pub batch: u64,
    /// The cut.
    pub cut: Cut,
}

impl Archive {
    /// Finds a cut. Fails rather than return one that is far from the requested time.
    pub async fn find(&self, moment: Moment, timing: &Timing) -> Result<RestorePoint, Error> {
        let catalog = self.catalog().await?;
        let (mut offered, mut found, mut problem) = (Vec::new(), Vec::new(), None);
        for window in catalog.windows().into_iter().rev() {
            let offer = self.offer(window).await?;
            problem = problem.or(offer.problem);
            let (window, periods) = (&offer.window, offer.periods);
            if periods.is_empty() {
                continue;
            }
            match moment {
                Moment::Latest if catalog.batches.last() == Some(&window.end) => {
                    return self.search(window, &|_| true).await;
                }
                Moment::Cut(timestamp) if window.bases[0].timestamp <= timestamp => {
                    let point = self.search(window, &|it| it.timestamp <= timestamp).await?;
                    found.extend(Some(point).filter(|it| it.cut.timestamp == timestamp));
                }
                Moment::WallMs(at_ms) => {
                    for run in periods::join_ascending(&periods) {
                        found.extend(self.search_run(window, run, at_ms).await?);
                    }
                }
                _ => {}
            }
            offered.splice(0..0, periods);
        }
        let mut choices = BTreeSet::from_iter(found.iter().map(|it| it.cut.timestamp));
        if let (Moment::WallMs(at_ms), [_, ..]) = (moment, &found[..]) {
            let runs = periods::join_ascending(&offered);
            choices.extend(periods::cuts_beside(&runs, at_ms, timing));
        }
        match (&found[..], moment) {
            _ if choices.len() > 1 => Err(self.ambiguous(&choices)),
            ([], _) => Err(match (problem, self.not_offered(&offered, moment)) {
                (None, refusal) => refusal,
                (Some(problem), _) if offered.is_empty() => problem,
                (Some(problem), refusal) => Error::Refused(format!("{refusal}\n{problem}")),
            }),
            (&[point, ..], Moment::WallMs(at_ms)) => {
                self.check_distance(point, at_ms, timing.batch).await?;
                Ok(point)
            }
            (&[point, ..], _) => Ok(point),
        }
    }

    /// Returns the last cut at or before a time, if that is within cuts whose times ascend.
    async fn search_run(
        &self,
        window: &Window,
        run: Period,
        at_ms: u64,
    ) -> Result<Option<RestorePoint>, Error> {
        if !(run.from_ms..=run.to_ms).contains(&at_ms) {
            return Ok(None);
        }
        let is_early = |it: &Cut| {
            it.timestamp <= run.first || it.timestamp <= run.last && wall_ms(it) <= at_ms
        };
        self.search(window, &is_early).await.map(Some)
    }

    /// Returns the last of a window's early cuts. They precede all others, and include its first.
    async fn search(
        &self,
        window: &Window,
        is_early: &(dyn Fn(&Cut) -> bool + Sync),
    ) -> Result<RestorePoint, Error> {
        let (mut batch, mut highest) = (window.bases[0].usable, window.end);
        while batch < highest {
            let middle = (batch + highest).div_ceil(2);
            if is_early(&self.batch(middle).await?.cuts[0]) {
                batch = middle;
            } else {
                highest = middle - 1;
            }
        }
        let cut = self.batch(batch).await?.cuts.into_iter().rfind(is_early);
        let base_of = |cut: Cut| {
            let mut bases = window.bases.iter();
            bases.rfind(|it| it.timestamp <= cut.timestamp).copied()
        };
        match cut.and_then(|cut| Some((cut, base_of(cut)?))) {
            Some((cut, base)) => Ok(RestorePoint { base, batch, cut }),
            None => {
                let base = window.bases[0];
                Err(self.mark_foreign(&base.to_string(), &base.path()).await)
            }
        }
    }

    /// Fails if a cut is far from a time, unless nothing was written before the next cut.
    async fn check_distance(
        &self,
        point: RestorePoint,
        at_ms: u64,
        distance_max: Duration,
    ) -> Result<(), Error> {
        if Duration::from_millis(at_ms.saturating_sub(wall_ms(&point.cut))) <= distance_max {
            return Ok(());
        }
        for number in [point.batch, point.batch + 1] {
            let batch = self.batch(number).await?;
            let mut cuts = batch.cuts.iter();
            let Some(next) = cuts.position(|it| it.timestamp > point.cut.timestamp) else {
                continue;
            };
            if periods::has_writes_before(&batch, next) && !planted(Mutant::DistantCutAccepted) {
                return Err(Error::Refused(format!(
                    "{} cannot restore that time, because it has no cuts then: the nearest times are {} and {}",
                    self.place.url(),
                    format_ms(wall_ms(&point.cut)),
                    format_ms(wall_ms(&batch.cuts[next]))
                )));
            }
            break;
        }
        Ok(())
    }

    fn not_offered(&self, offered: &[Period], moment: Moment) -> Error {
        let url = self.place.url();
        let at_ms = match moment {
            Moment::WallMs(at_ms) => at_ms,
            Moment::Latest | Moment::Cut(_) => u64::MAX,
        };
        let before = offered.iter().map(|it| it.to_ms).filter(|it| *it < at_ms);
        let after = offered.iter().map(|it| it.from_ms).filter(|it| *it > at_ms);
        let nearest = Vec::from_iter(before.max().into_iter().chain(after.min()).map(format_ms));
        Error::Refused(match &nearest[..] {
            [] => format!("{url} has no complete base: see `archive status`"),
            [only] => format!("{url} cannot restore that time: the nearest time is {only}"),
            both => format!(
                "{url} cannot restore that time: the nearest times are {}",
                both.join(" and ")
            ),
        })
    }

    fn ambiguous(&self, timestamps: &BTreeSet<u64>) -> Error {
        let choices = Vec::from_iter(timestamps.iter().map(|it| format!("cut:{it}")));
        Error::Refused(format!(
            "the clock of {} was set back, and showed that time more than once: give one of {}, of which the last is the newest",
            self.place.url(),
            choices.join(", ")
        ))
    }
}
