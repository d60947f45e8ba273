//! Steps the primary's clock or interrupts its cuts, and checks the cut that each time then restores (B8).

use std::time::Duration;

use futures::FutureExt;
use tinykv_archive::Moment;

use super::table::{Primary, Row};
use super::{Site, Sites};
use crate::archives::{Archives, SITE_TIMING};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(70);

/// The number of samples before, during and after the disturbance.
const SAMPLES: usize = 15;

const STEP_MS: i64 = 1_600;

/// The resolution of the wall clock, and of the two sites' common time.
const SLACK: Duration = Duration::from_millis(10);

/// An instant, with the time that the primary's wall clock has shown then.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Duration,
    wall_ms: u64,
}

impl Sites<'_> {
    pub(super) fn disturb_times(&mut self, row: Row) -> Result<(), String> {
        let (archives, mut samples) = (self.archives(Site::Old), Vec::new());
        self.sample(&mut samples)?;
        match self.random.below(4) {
            // The row has chosen this primary's clock.
            _ if row.primary == Primary::ClockAhead => {}
            0 => self.world(Site::Old).set_wall_offset(STEP_MS),
            1 => self.world(Site::Old).set_wall_offset(-STEP_MS),
            2 => archives.site().has_no_cuts = true,
            // Options that are not given keep their values.
            _ => self.start_archive(None)?,
        }
        self.sample(&mut samples)?;
        archives.site().has_no_cuts = false;
        self.sample(&mut samples)?;
        let checked = self.call(Site::Old, "liveness: a search", move |it| {
            async move { check_samples(it, &samples).await }.boxed()
        });
        checked?.map_err(|violation| format!("B8: {violation}"))
    }

    fn sample(&mut self, samples: &mut Vec<Sample>) -> Result<(), String> {
        for _ in 0..SAMPLES {
            self.run_for(SAMPLE_INTERVAL)?;
            let (at, world) = (self.now(), self.world(Site::Old));
            let wall_ms = world.members[0].host.computer.clock.wall_ms(at);
            samples.push(Sample { at, wall_ms });
        }
        Ok(())
    }
}

/// Checks that each time gives a cut from shortly before it or a refusal, and that each offered one gives a cut.
async fn check_samples(archives: &Archives, samples: &[Sample]) -> Result<(), String> {
    let archive = archives.storage.archive();
    let offers = archive.offers().await.map_err(|it| it.to_string())?;
    let periods = Vec::from_iter(offers.into_iter().flat_map(|it| it.periods));
    for &Sample { at, wall_ms } in samples {
        let is_offered = periods
            .iter()
            .any(|it| (it.from_ms..=it.to_ms).contains(&wall_ms));
        match archive.find(Moment::WallMs(wall_ms), &SITE_TIMING).await {
            Ok(point) => {
                let ledger = archives.ledger();
                let [began, ended] = ledger.round(&point.cut);
                let oldest = at.saturating_sub(SITE_TIMING.batch + SLACK);
                if began > at + SLACK || ledger.has_write_between(ended, oldest) {
                    return Err(format!("the time of {at:?} restores the cut of {began:?}"));
                }
                tinykv_machine::probe::hit("time_restored");
            }
            Err(error) if error.to_string().contains("more than once") => {
                tinykv_machine::probe::hit("time_was_ambiguous");
            }
            Err(error) if is_offered => {
                return Err(format!("the time of {at:?} is offered, but {error}"));
            }
            Err(_) => {}
        }
    }
    Ok(())
}
