//! The command line: what can be typed, and where it goes.

mod auth;
mod backup;
mod cert;
mod check;
mod clone;
mod completion;
mod config;
mod data;
mod drain;
mod evict;
mod export;
mod failure;
mod grant;
mod import;
mod keep;
mod label;
mod lifetime;
mod member;
mod membership;
mod operate;
mod operator;
mod profile;
mod progress;
mod recover;
mod region;
mod restore;
mod role;
mod scatter;
mod status;
mod store;
mod txn;
mod update;
mod user;
mod watch;

use std::time::Duration;

use bytes::Bytes;
use clap::{Parser, Subcommand};
use tinykv_client::placement::Link;
use tinykv_client::{Credentials, TransactionOptions};

pub(crate) use failure::Failure;

use crate::bench::Bench;
use crate::output::{self, Output};
use crate::playground::{self, PlaygroundArgs, Report};
use crate::profile::ProfileArgs;
use crate::text::Format;

/// How long a call may take by default.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Operate a TinyKV cluster: read and write keys, manage regions and stores, start a playground
#[derive(Debug, Parser)]
#[command(
    name = "tinykv-ctl",
    version = tinykv_store::VERSION,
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

/// Flags of every command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Global {
    /// Placement members, host:port, separated by commas [default: the profile's, or else 127.0.0.1:2379]
    #[arg(
        short = 'u',
        long = "placement",
        value_name = "ADDRESSES",
        env = "TINYKV_PLACEMENT",
        value_delimiter = ',',
        global = true
    )]
    pub(crate) placement: Vec<String>,
    /// Output format [default: table on a terminal, json in a pipe; commands about keys, such as get
    /// and scan, print plain text in both]
    #[arg(short, long, value_enum, global = true)]
    output: Option<Output>,
    /// How keys are given, and how keys and values are printed
    #[arg(long, value_enum, default_value_t, global = true)]
    pub(crate) format: Format,
    /// Timeout of a call in seconds [default: 10; with --wait: none]
    #[arg(long, value_name = "SECONDS", value_parser = seconds, global = true)]
    pub(crate) timeout: Option<Duration>,
    #[command(flatten)]
    security: ProfileArgs,
    #[arg(skip)]
    pub(crate) credentials: Credentials,
}

impl Global {
    pub(crate) fn output(&self) -> Output {
        Output::or_by_terminal(self.output)
    }

    /// Prints the outcome of a command: as JSON, or in a sentence.
    pub(crate) fn show(&self, outcome: &impl serde::Serialize, sentence: &str) {
        match self.output() {
            Output::Json => output::json(outcome),
            Output::Table => output::line(sentence),
        }
    }

    /// Prints what a command about data tells: as JSON only if that is asked for, as what scripts
    /// read from a pipe is the bare answer.
    pub(crate) fn answer(&self, json: &serde_json::Value, text: &str) {
        match self.wants_json() {
            true => output::json(json),
            false => output::line(text),
        }
    }

    /// Whether JSON is asked for, and not only the default of a pipe.
    pub(crate) fn wants_json(&self) -> bool {
        self.output == Some(Output::Json)
    }

    /// How long a call may take.
    pub(crate) fn call_timeout(&self) -> Duration {
        self.timeout.unwrap_or(CALL_TIMEOUT)
    }

    /// The link to the placement driver.
    pub(crate) fn link(&self) -> Link {
        Link::new_with(
            &self.placement,
            self.call_timeout(),
            self.credentials.clone(),
        )
    }

    pub(crate) fn transaction_options(&self) -> TransactionOptions {
        TransactionOptions::default()
            .deadline(self.call_timeout())
            .credentials(self.credentials.clone())
    }

    /// Reads a key as it was typed.
    pub(crate) fn key(&self, text: &str) -> Result<Bytes, Failure> {
        let key = self.format.parse(text).map_err(Failure::Refused)?;
        Ok(Bytes::from(key))
    }

    /// Reads several, in this order.
    pub(crate) fn keys(&self, texts: &[String]) -> Result<Vec<Bytes>, Failure> {
        texts.iter().map(|text| self.key(text)).collect()
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a cluster on this machine
    Playground(PlaygroundArgs),
    /// Show the state of the cluster; exit code 1 if something is wrong
    Status,
    /// Write a key
    Put(data::Put),
    /// Read keys
    Get(data::Get),
    /// Delete keys
    #[command(visible_alias = "delete")]
    Del(data::Del),
    /// Print keys and values in order
    Scan(data::Scan),
    /// Count keys
    Count(data::Count),
    /// Compute a checksum of keys and values
    Checksum(data::Checksum),
    /// Compare and swap: write a key only if it has the expected value
    Cas(data::Cas),
    /// Add to an integer value
    Incr(update::Incr),
    /// Append to a value
    Append(update::Append),
    /// Show a key's remaining time to live
    Ttl(lifetime::Ttl),
    /// Set a key's time to live
    Expire(lifetime::Expire),
    /// Remove a key's time to live
    Persist(lifetime::Persist),
    /// Read and write keys in transactions, which have keys of their own
    Txn(txn::Txn),
    /// Write records from a file or standard input: TSV, CSV or JSON
    Import(import::Import),
    /// Write records to a file or standard output, in the formats that import reads
    Export(export::Export),
    /// Make, list, verify and schedule backups
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Write the keys of a backup into the running cluster
    Restore(restore::RestoreCommand),
    /// Run a second cluster on the same machines, from hard links to this one's tables
    #[command(subcommand)]
    Clone(clone::CloneCommand),
    /// Measure how fast the cluster is
    Bench(Bench),
    /// Recover regions that lost a majority of their replicas permanently
    Recover(recover::Recover),
    /// Show, split, merge and move regions
    #[command(subcommand)]
    Region(region::RegionCommand),
    /// Verify that replicas are consistent
    Check(check::Check),
    /// Show and cancel operators: changes to regions that are in progress
    #[command(subcommand)]
    Operator(operator::OperatorCommand),
    /// Show, add and remove members of the placement driver
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Show, drain and label stores
    #[command(subcommand)]
    Store(store::StoreCommand),
    /// Show and change settings of the cluster
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Make a certificate authority, and certificates for processes and users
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
    /// Save the addresses of a cluster and your identity in it
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Print a completion script for bash, zsh or fish
    Completion(completion::Completion),
}

impl Cli {
    pub(crate) async fn run(mut self) -> Result<(), Failure> {
        // These have to work when the profile's certificate has expired.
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
        }
        let global = &self.global;
        match self.command {
            Command::Playground(args) => {
                let report = match global.wants_json() {
                    true => Report::Json,
                    false => Report::Text,
                };
                playground::run(args, report).await
            }
            Command::Status => status::run(global).await,
            Command::Put(put) => put.run(global).await,
            Command::Bench(bench) => bench.run(global).await,
            Command::Get(get) => get.run(global).await,
            Command::Del(del) => del.run(global).await,
            Command::Scan(scan) => scan.run(global).await,
            Command::Count(count) => count.run(global).await,
            Command::Checksum(checksum) => checksum.run(global).await,
            Command::Cas(cas) => cas.run(global).await,
            Command::Incr(incr) => incr.run(global).await,
            Command::Append(append) => append.run(global).await,
            Command::Ttl(ttl) => ttl.run(global).await,
            Command::Expire(expire) => expire.run(global).await,
            Command::Persist(persist) => persist.run(global).await,
            Command::Txn(txn) => txn.run(global).await,
            Command::Import(import) => import.run(global).await,
            Command::Export(export) => export.run(global).await,
            Command::Backup(backup) => Box::pin(backup.run(global)).await,
            Command::Restore(restore) => Box::pin(restore.run(global)).await,
            Command::Clone(clone) => Box::pin(clone.run(global)).await,
            Command::Recover(recover) => recover.run(global).await,
            Command::Region(region) => region.run(global).await,
            Command::Check(check) => check.run(global).await,
            Command::Operator(operator) => operator.run(global).await,
            Command::Member(member) => member.run(global).await,
            Command::Store(store) => store.run(global).await,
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

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text
        .parse()
        .map_err(|_| "give seconds, like 10 or 0.5".to_owned())?;
    match Duration::try_from_secs_f64(seconds) {
        Ok(duration) if duration > Duration::ZERO => Ok(duration),
        _ => Err("give seconds, like 10 or 0.5".to_owned()),
    }
}
