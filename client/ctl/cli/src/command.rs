//! Command-line parsing, and dispatch to the subcommands.

mod aliases;
pub(crate) mod backups;
pub(crate) mod cluster;
mod completion;
pub(crate) mod diagnose;
mod examples;
mod help;
pub(crate) mod keys;
pub(crate) mod security;
mod waiting;

use std::ffi::OsString;

use clap::{FromArgMatches, Parser, Subcommand};
use tinykv_transfer::{Checksum, Export, Import};

pub(crate) use help::hint;

use crate::bench::Bench;
use crate::playground::{self, PlaygroundArgs, ReportFormat};
use backups::{archive, backup, clone, restore, standby};
use cluster::{config, log_level, member, operator, recover, region, rule, simulate, store};
use diagnose::{check, doctor, explain, status, timeline, verify};
use keys::{data, lifetime, lock, scan, txn, update, watch};
use security::{auth, cert, profile, role, user};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;

/// Operate a TinyKV cluster: read and write keys, manage regions and stores, start a playground
#[derive(Debug, Parser)]
#[command(
    name = "tinykv-ctl",
    version = tinykv_process::program::version(),
    after_help = "Exit codes: 0 done; 1 refused, not found or wrong usage; 2 unreachable.",
    subcommand_required = true,
    arg_required_else_help = true
)]
pub(crate) struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a cluster on this machine
    Playground(PlaygroundArgs),
    /// Show the state of the cluster; exit code 1 if something is wrong
    Status,
    /// Check clocks, disks, file descriptors, majorities, versions and open ports; exit code 1 on a
    /// warning
    Doctor,
    /// Explain the scheduler's decisions: rules, inputs, scores and rejected stores
    Explain(explain::Explain),
    /// Show what the scheduler would move after a change; nothing is changed
    #[command(subcommand)]
    Simulate(simulate::SimulateCommand),
    /// Show a region's recent events on each store
    #[command(subcommand)]
    Timeline(timeline::TimelineCommand),
    /// Write a key
    Put(data::Put),
    /// Read keys
    Get(data::Get),
    /// Delete keys
    #[command(visible_alias = "delete")]
    Del(data::Del),
    /// Print keys and values in order
    Scan(scan::Scan),
    /// Print writes to keys as they happen
    Watch(watch::Watch),
    /// Count keys
    Count(data::Count),
    /// Compute a checksum of keys and values
    Checksum(Checksum),
    /// Compare and swap: write a key only if it has the expected value
    Cas(data::Cas),
    #[command(flatten)]
    Update(update::Update),
    /// Show a key's remaining time to live
    Ttl(lifetime::Ttl),
    /// Set a key's time to live
    Expire(lifetime::Expire),
    /// Remove a key's time to live
    Persist(lifetime::Persist),
    /// Run a command while holding a lock, or show its holder
    Lock(lock::Lock),
    /// Read and write transactional keys, which are separate from raw keys
    Txn(txn::Txn),
    /// Write records from a file or standard input: TSV, CSV or JSON
    Import(Import),
    /// Write records to a file or standard output, in the formats that import reads
    Export(Export),
    /// Create, list, verify and schedule backups
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Back up every write continuously, so that any past second can be restored
    #[command(subcommand)]
    Archive(archive::ArchiveCommand),
    /// Keep this cluster as a copy of another, by way of its archive
    #[command(subcommand)]
    Standby(standby::StandbyCommand),
    /// Restore the keys of a backup or an archive into the running cluster
    Restore(restore::RestoreCommand),
    /// Run a copy of the cluster on the same machines, using hard links to its table files
    #[command(subcommand)]
    Clone(clone::CloneCommand),
    /// Measure the cluster's throughput and latency
    Bench(Bench),
    /// Run a workload on dedicated keys, and check that its history is linearizable
    Verify(verify::Verify),
    /// Recover regions that have permanently lost a majority of their replicas
    Recover(recover::Recover),
    /// Show, split, merge and move regions
    #[command(subcommand)]
    Region(region::RegionCommand),
    /// Verify that replicas are consistent
    Check(check::Check),
    /// Show and cancel operators: changes to regions that are in progress
    #[command(subcommand)]
    Operator(operator::OperatorCommand),
    /// Show the scheduler's rules
    #[command(subcommand)]
    Scheduler(explain::SchedulerCommand),
    /// Show, add and remove members of the placement driver
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Show, drain and label stores
    #[command(subcommand)]
    Store(store::StoreCommand),
    /// Place the replicas and leaders of the cluster or of a prefix
    #[command(subcommand)]
    Rule(rule::RuleCommand),
    /// Show and change cluster settings
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Show or change the log level of running processes
    LogLevel(log_level::LogLevel),
    /// Create a certificate authority, and issue certificates for processes and users
    Cert(cert::Cert),
    /// Manage users, their passwords and their grants
    #[command(subcommand)]
    User(user::UserCommand),
    /// Manage roles: grants that several users share
    #[command(subcommand)]
    Role(role::RoleCommand),
    /// Turn the enforcement of grants on or off
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    /// Save a cluster's addresses and your credentials for it
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Print a completion script for bash, zsh or fish
    Completion(completion::Completion),
}

impl Cli {
    /// Parses a command line. If that fails, tries to translate it as an alias.
    pub(crate) fn read(arguments: &[OsString]) -> Result<Cli, clap::Error> {
        let parse = |arguments: &[OsString]| {
            Cli::from_arg_matches(&examples::command().try_get_matches_from(arguments)?)
        };
        parse(arguments).or_else(|error| match aliases::translate(arguments) {
            Some(ours) if error.use_stderr() => parse(&ours),
            _ => Err(error),
        })
    }

    pub(crate) async fn run(mut self) -> Result<(), Failure> {
        // These commands use many threads briefly, and each would get a huge page of its own.
        if let Command::Backup(_)
        | Command::Restore(_)
        | Command::Archive(_)
        | Command::Standby(_) = self.command
        {
            tinykv_process::huge_pages::suspend();
        }
        tinykv_backup::Keys::set_file(self.global.backup_key_file.as_deref());
        // These commands must work even if the profile's certificate has expired.
        let is_local = matches!(
            self.command,
            Command::Playground(_)
                | Command::Cert(_)
                | Command::Profile(_)
                | Command::Completion(_)
        );
        if !is_local {
            let profile = self.global.security.resolve(&self.global.placement)?;
            self.global.credentials = profile.credentials()?;
            self.global.placement = profile.placement;
            self.global.identity_flags = profile.flags;
            // An explicit timeout includes the look-ups.
            if self.global.timeout.is_none() {
                self.global.link().look_up_names().await;
            }
        }
        let needs_placement = self.command.needs_placement();
        let command = Box::pin(self.command.run(&self.global));
        if needs_placement {
            waiting::with_address_hints(&self.global, command).await
        } else {
            command.await
        }
    }
}

impl Command {
    /// Returns false if any form of the command works without a running cluster.
    fn needs_placement(&self) -> bool {
        use Command::{
            Archive, Backup, Cert, Completion, Export, Import, Member, Playground, Profile, Recover,
        };
        !matches!(
            self,
            Playground(_)
                | Cert(_)
                | Profile(_)
                | Completion(_)
                | Import(_)
                | Export(_)
                | Backup(_)
                | Archive(_)
                | Member(_)
                | Recover(_)
        )
    }

    async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            Command::Playground(args) => {
                let report = if global.wants_json() {
                    ReportFormat::Json
                } else {
                    ReportFormat::Text
                };
                playground::run(args, report).await
            }
            Command::Status => status::run(global).await,
            Command::Doctor => doctor::run(global).await,
            Command::Explain(it) => it.run(global).await,
            Command::Simulate(it) => it.run(global).await,
            Command::Timeline(it) => it.run(global).await,
            Command::Watch(it) => it.run(global).await,
            Command::Verify(it) => it.run(global).await,
            Command::Scheduler(it) => it.run(global).await,
            Command::LogLevel(it) => it.run(global).await,
            Command::Put(put) => put.run(global).await,
            Command::Bench(bench) => bench.run(global).await,
            Command::Get(get) => get.run(global).await,
            Command::Del(del) => del.run(global).await,
            Command::Scan(scan) => scan.run(global).await,
            Command::Count(count) => count.run(global).await,
            Command::Checksum(checksum) => checksum.run(global).await,
            Command::Cas(cas) => cas.run(global).await,
            Command::Update(update) => update.run(global).await,
            Command::Ttl(ttl) => ttl.run(global).await,
            Command::Expire(expire) => expire.run(global).await,
            Command::Persist(persist) => persist.run(global).await,
            Command::Lock(lock) => Box::pin(lock.run(global)).await,
            Command::Txn(txn) => txn.run(global).await,
            Command::Import(import) => import.run(global).await,
            Command::Export(export) => export.run(global).await,
            Command::Backup(backup) => Box::pin(backup.run(global)).await,
            Command::Archive(archive) => Box::pin(archive.run(global)).await,
            Command::Standby(standby) => Box::pin(standby.run(global)).await,
            Command::Restore(restore) => Box::pin(restore.run(global)).await,
            Command::Clone(clone) => Box::pin(clone.run(global)).await,
            Command::Recover(recover) => recover.run(global).await,
            Command::Region(region) => region.run(global).await,
            Command::Check(check) => check.run(global).await,
            Command::Operator(operator) => operator.run(global).await,
            Command::Member(member) => member.run(global).await,
            Command::Store(store) => store.run(global).await,
            Command::Rule(rule) => rule.run(global).await,
            Command::Config(config) => config.run(global).await,
            Command::Cert(cert) => cert.run(global),
            Command::User(user) => user.run(global).await,
            Command::Role(role) => role.run(global).await,
            Command::Auth(auth) => auth.run(global).await,
            Command::Profile(profile) => profile.run(global),
            Command::Completion(completion) => {
                completion.run();
                Ok(())
            }
        }
    }
}
