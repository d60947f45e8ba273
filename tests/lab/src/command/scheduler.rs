//! Measures the scheduler in clusters that are larger than any machine can run.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tinykv_harness::Usage;

use crate::program;
use crate::scheduler::{DOWN_AFTER, Model, ZONES};

/// The simulated time after which a repair counts as stuck.
const REPAIR_TIME_MAX: Duration = Duration::from_hours(1);

/// The simulated time of each other phase.
const PHASE_TIME: Duration = Duration::from_secs(10);

/// Runs placement's state, view and scheduler against simulated stores in three zones.
///
/// Reports the memory, the time of a round and the time to repair a lost store. Fails if a larger
/// cluster repairs more slowly than the smallest, or if its rounds grow faster than its stores.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// The sizes of the clusters
    #[arg(long, value_delimiter = ',', default_value = "30,100,300,1000", value_parser = clap::value_parser!(u32).range(6..=10_000))]
    stores: Vec<u32>,
    /// The regions of a cluster, divided by its stores
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    regions_per_store: u32,
}

/// The figures that are compared between sizes.
#[derive(Clone, Copy)]
struct Figures {
    repair: Duration,
    /// The mean round of the slowest phase, divided by the stores.
    round_per_store: Duration,
}

pub(crate) fn main(mut args: Args) -> ExitCode {
    // The peak of the process's memory then belongs to the current cluster.
    args.stores.sort_unstable();
    program::run(async move {
        let mut smallest = None;
        for stores in args.stores {
            let figures = measure(stores, stores * args.regions_per_store)?;
            let smallest = smallest.get_or_insert(figures);
            program::require(
                figures.repair <= smallest.repair,
                "a larger cluster repairs no more slowly",
            )?;
            program::require(
                figures.round_per_store <= smallest.round_per_store,
                "a round grows no faster than the cluster",
            )?;
        }
        Ok(())
    })
}

fn measure(stores: u32, regions: u32) -> Result<Figures, String> {
    println!("{stores} stores, {regions} regions");
    let mut model = Model::new(stores, regions);
    println!(
        "  a region's heartbeat: {:.1?}",
        model.report_all() / regions
    );
    let mut slowest = Duration::ZERO;
    let mut end_phase = |model: &mut Model, name: &str| {
        let rounds = std::mem::take(&mut model.rounds);
        let mean = rounds.total / rounds.count.max(1);
        slowest = slowest.max(mean);
        println!(
            "  {name}: {} operators in {} rounds of {mean:.1?}, at most {:.1?}",
            rounds.operators, rounds.count, rounds.longest
        );
    };

    model.run_for(PHASE_TIME);
    end_phase(&mut model, "all stores up");

    model.lose([0]);
    model.run_for(DOWN_AFTER);
    let down_at = model.now;
    while model.lost_replicas > 0 {
        if model.now > down_at + REPAIR_TIME_MAX {
            return Err(format!("{} replicas are not repaired", model.lost_replicas));
        }
        model.tick();
    }
    let repair = model.now - down_at;
    end_phase(&mut model, "a store lost");
    println!("  its repair: {repair:.1?} of simulated time");

    model.prefer_first_zone();
    model.run_for(PHASE_TIME);
    end_phase(&mut model, "a zone preferred");

    model.lose((0..stores as usize).step_by(ZONES));
    model.run_for(DOWN_AFTER + PHASE_TIME);
    end_phase(&mut model, "a zone lost");

    let usage = Usage::of(std::process::id()).map_err(|error| error.to_string())?;
    println!("  memory: {} MiB", usage.resident_peak_bytes >> 20);
    Ok(Figures {
        repair,
        round_per_store: slowest / stores,
    })
}
