//! `watch`: prints the changes of a range of keys.
//!
//! It reads the range's change feed. If feeds are disabled, a watch that needs none of their
//! abilities subscribes to the stores instead.

mod event;
mod feed;
mod position_file;
mod stdout;
mod subscription;

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::watch::{self, Position, WatchError};
use tinykv_console::failure::Failure;
use tinykv_console::global::{Global, seconds};
use tinykv_console::key_kind::KeyKind;
use tinykv_console::output;
use tinykv_console::range::prefix_end;
use tinykv_placement::view::StoreState;
use tinykv_records::text::escaped;

use crate::status::fetch_overview;
use feed::{Client, Feed, write_error};
use stdout::Stdout;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Writes to the same key are printed in order. Expirations are not shown. \
A write to a Redis collection is shown as CHANGE, with its type instead of a value."
)]
pub(crate) struct Watch {
    /// Key, in the format of --format
    key: String,
    /// Watch all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Watch the keys from KEY to END, exclusive; an empty END means no end
    #[arg(long, value_name = "END", conflicts_with = "prefix")]
    to: Option<String>,
    /// Also print the current value of each key
    #[arg(long)]
    values: bool,
    /// Save the position in FILE, and resume from there if FILE exists
    #[arg(long, value_name = "FILE")]
    position_file: Option<PathBuf>,
    /// Exit after N writes; with --position-file, keys that were written together are all printed
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    #[command(flatten)]
    kind: KeyKind,
    /// With --txn, print at this interval a timestamp up to which all commits have been printed
    #[arg(long, value_name = "SECONDS", value_parser = seconds, requires = "txn")]
    resolved_every: Option<Duration>,
}

/// The keys of a watch.
#[derive(Debug, PartialEq, Eq)]
struct WatchedRange {
    start: Bytes,
    /// Exclusive. Empty means unbounded.
    end: Bytes,
}

impl Watch {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let range = self.range(global)?;
        let (_lock, saved) = match &self.position_file {
            Some(path) => {
                let (lock, saved) = position_file::acquire(path, &range, &self.kind)?;
                (Some(lock), saved)
            }
            None => (None, None),
        };
        Stdout::open()
            .and_then(|it| it.end_torn_line())
            .map_err(|error| write_error(&error))?;
        let cluster = fetch_overview(&global.link()).await?;
        let client = Client::connect(&self.kind, global).await?;
        let request = || match &saved {
            Some(position) => self.resume(position),
            None => self.start(&range),
        };
        let watcher = match client.open(request).await {
            Ok(watcher) => watcher,
            // Feeds refuse the empty key as an empty range, but `watch ""` is accepted.
            Err(WatchError::EmptyRange | WatchError::Disabled { .. }) if !self.needs_feed() => {
                return subscription::run(&range, self.limit, global).await;
            }
            Err(error) => return Err(self.explain_error(error)),
        };
        let feed = Feed::new(&self, global, client, watcher)?;
        let states = cluster
            .stores
            .iter()
            .map(|it| StoreState::from_name(&it.state));
        announce_start(
            states
                .filter(|it| it.is_running() || *it == StoreState::Joined)
                .count(),
        );
        feed.run().await
    }

    /// Returns whether a flag asks for more than a subscription to the stores can give.
    fn needs_feed(&self) -> bool {
        self.to.is_some() || self.values || self.position_file.is_some() || self.kind.txn
    }

    fn range(&self, global: &Global) -> Result<WatchedRange, Failure> {
        let start = global.parse_key(&self.key)?;
        let end = match &self.to {
            Some(end) => global.parse_key(end)?,
            None if self.prefix => prefix_end(&start),
            None => [&start[..], &[0]].concat().into(),
        };
        if !end.is_empty() && end <= start {
            return Err(Failure::Refused(format!(
                "the range is empty: give --to a key that sorts after `{}`",
                escaped(&start)
            )));
        }
        Ok(WatchedRange { start, end })
    }

    fn start(&self, range: &WatchedRange) -> watch::Watch {
        let request =
            self.with_resolved(watch::Watch::range(range.start.clone(), range.end.clone()));
        if self.values {
            request.with_values()
        } else {
            request
        }
    }

    fn resume(&self, position: &Position) -> watch::Watch {
        self.with_resolved(watch::Watch::resume(position.clone()))
    }

    fn with_resolved(&self, request: watch::Watch) -> watch::Watch {
        match self.resolved_every {
            Some(interval) => request.resolved_every(interval),
            None => request,
        }
    }

    /// Describes the end of a watch in terms of the command's flags.
    fn explain_error(&self, error: WatchError) -> Failure {
        let file = self.position_file.as_deref();
        match (error, file) {
            (WatchError::Failed(error), _) => error.into(),
            (error, Some(path)) => position_file::explain_error(path, &error),
            (WatchError::HistoryGone { message }, None) => Failure::Refused(format!(
                "the watcher fell behind: {message}\nchanges may have been missed: start again with --values"
            )),
            (error, None) => Failure::Refused(error.to_string()),
        }
    }
}

/// Reports that every later write will be printed. Scripts wait for this line.
fn announce_start(stores: usize) {
    output::print_note(&format!(
        "watching {}",
        output::format_count(stores as u64, "store")
    ));
}
