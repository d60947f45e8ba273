//! The subcommands. Each module defines its flags in `Args` and its entry point in `main`.

mod age;
mod archive;
mod backups;
#[cfg(feature = "mutants")]
mod bank;
mod budget;
mod chaos;
mod check;
mod client;
#[cfg(feature = "compare")]
mod compare_cluster;
#[cfg(feature = "compare")]
mod compare_engine;
mod containers;
mod descriptors;
mod disaster;
mod diskfull;
mod floor;
mod hosts;
mod instructions;
mod kill9;
mod locks;
mod overload;
mod redis;
mod regions;
mod scale_out;
mod scaling;
mod scheduler;
mod sim;
mod tls;
mod watch;

use std::process::ExitCode;

use clap::Parser;

use crate::{sizes, soak, stalls};

/// TinyKV's benchmarks and long runs.
///
/// The feature `mutants` adds `bank`; the feature `compare` adds `compare-cluster` and
/// `compare-engine`.
#[derive(Debug, Parser)]
#[command(name = "lab")]
pub(crate) enum Command {
    Sim(sim::Args),
    #[cfg(feature = "mutants")]
    Bank(bank::Args),
    Age(age::Args),
    Chaos(chaos::Args),
    Check(check::Args),
    Kill9(kill9::Args),
    Hosts(hosts::Args),
    Locks(locks::Args),
    Client(client::Args),
    Overload(overload::Args),
    Containers(containers::Args),
    Descriptors(descriptors::Args),
    Diskfull(diskfull::Args),
    Redis(redis::Args),
    Regions(regions::Args),
    Scaling(scaling::Args),
    Scheduler(scheduler::Args),
    ScaleOut(scale_out::Args),
    Budget(budget::Args),
    Floor(floor::Args),
    #[command(hide = true)]
    FloorReplica(floor::ReplicaArgs),
    Tls(tls::Args),
    Backups(backups::Args),
    Archive(archive::Args),
    Disaster(disaster::Args),
    Watch(watch::Args),
    Instructions(instructions::Args),
    #[cfg(feature = "compare")]
    CompareCluster(compare_cluster::Args),
    #[cfg(feature = "compare")]
    CompareEngine(compare_engine::Args),
    Sizes(sizes::Args),
    Soak(soak::Args),
    Stalls(stalls::Args),
}

impl Command {
    pub(crate) fn run(self) -> ExitCode {
        match self {
            Command::Sim(args) => sim::main(args),
            #[cfg(feature = "mutants")]
            Command::Bank(args) => bank::main(args),
            Command::Age(args) => age::main(args),
            Command::Chaos(args) => chaos::main(args),
            Command::Check(args) => check::main(args),
            Command::Kill9(args) => kill9::main(args),
            Command::Hosts(args) => hosts::main(args),
            Command::Client(args) => client::main(args),
            Command::Locks(args) => locks::main(args),
            Command::Overload(args) => overload::main(args),
            Command::Containers(args) => containers::main(args),
            Command::Descriptors(args) => descriptors::main(args),
            Command::Diskfull(args) => diskfull::main(args),
            Command::Redis(args) => redis::main(args),
            Command::Regions(args) => regions::main(args),
            Command::Scaling(args) => scaling::main(args),
            Command::Scheduler(args) => scheduler::main(args),
            Command::ScaleOut(args) => scale_out::main(args),
            Command::Budget(args) => budget::main(args),
            Command::Floor(args) => floor::main(args),
            Command::FloorReplica(args) => floor::replica(args),
            Command::Tls(args) => tls::main(args),
            Command::Archive(args) => archive::main(args),
            Command::Disaster(args) => disaster::main(args),
            Command::Backups(args) => backups::main(args),
            Command::Watch(args) => watch::main(args),
            Command::Instructions(args) => instructions::main(args),
            #[cfg(feature = "compare")]
            Command::CompareCluster(args) => compare_cluster::main(args),
            #[cfg(feature = "compare")]
            Command::CompareEngine(args) => compare_engine::main(args),
            Command::Sizes(args) => sizes::main(args),
            Command::Soak(args) => soak::main(args),
            Command::Stalls(args) => stalls::main(args),
        }
    }
}
