//! Follows a change feed: prints its batches, saves its position and reports outages.

use std::io;
use std::time::Duration;

use tinykv_client::watch::{self, Batch, WatchError, Watcher};
use tinykv_client::{Error, RawClient, Reason, TransactionClient};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::key_kind::KeyKind;
use tinykv_console::output;
use tinykv_console::signals::Signals;
use tokio::time::{interval, sleep};

use super::Watch;
use super::event::{Event, format_resolved};
use super::position_file::PositionFile;
use super::stdout::Stdout;

/// Interval between saves of the position, and between checks for an outage.
const TICK: Duration = Duration::from_millis(250);

/// Time for the output's reader to take the rest after a signal.
const STOP_TIME_MAX: Duration = Duration::from_secs(1);

/// The client for the watched family of keys.
pub(super) enum Client {
    Raw(RawClient),
    Transactional(TransactionClient),
}

/// An open watch and its output.
pub(super) struct Feed<'a> {
    flags: &'a Watch,
    global: &'a Global,
    client: Client,
    watcher: Watcher,
    stdout: Stdout,
    file: Option<PositionFile>,
    /// Present with a position file. Without one, a signal ends the process at once.
    signals: Option<Signals>,
    /// Whether an outage was reported and has not ended.
    is_interrupted: bool,
}

impl Client {
    pub(super) async fn connect(kind: &KeyKind, global: &Global) -> Result<Client, Failure> {
        Ok(if kind.txn {
            Client::Transactional(kind.connect(global).await?)
        } else {
            Client::Raw(global.raw_client())
        })
    }

    /// Opens a watch. Like an open watch, it waits for unreachable regions without a timeout.
    pub(super) async fn open(
        &self,
        request: impl Fn() -> watch::Watch,
    ) -> Result<Watcher, WatchError> {
        let mut is_reported = false;
        loop {
            let opened = match self {
                Client::Raw(client) => client.watch(request()).await,
                Client::Transactional(client) => client.watch(request()).await,
            };
            match opened {
                Err(WatchError::Failed(error)) if is_outage(&error) => {
                    if !std::mem::replace(&mut is_reported, true) {
                        report_outage(&error);
                    }
                    sleep(TICK).await;
                }
                opened => return opened,
            }
        }
    }
}

impl<'a> Feed<'a> {
    /// Prepares the output and saves the first position.
    pub(super) fn new(
        flags: &'a Watch,
        global: &'a Global,
        client: Client,
        watcher: Watcher,
    ) -> Result<Feed<'a>, Failure> {
        let path = flags.position_file.as_deref();
        let file = path.map(|path| PositionFile::create(path, watcher.position()));
        Ok(Feed {
            flags,
            global,
            client,
            watcher,
            stdout: Stdout::open().map_err(|error| write_error(&error))?,
            file: file.transpose()?,
            signals: path.map(|_| Signals::listen()).transpose()?,
            is_interrupted: false,
        })
    }

    /// Prints changes until the limit, a signal, a closed pipe or an error, and saves the position.
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        let Some(mut signals) = self.signals.take() else {
            return self.follow().await;
        };
        let outcome = tokio::select! {
            outcome = self.follow() => Some(outcome),
            () = signals.next() => None,
        };
        let stopped = async {
            if outcome.is_some() {
                signals.next().await;
            }
            sleep(STOP_TIME_MAX).await;
        };
        let drained = tokio::select! {
            drained = self.stdout.drain() => drained.or_else(|error| end_of_output(&error)),
            () = stopped => Ok(()),
        };
        if self.stdout.is_writing() {
            // The runtime's shutdown would wait for the blocked write.
            std::process::exit(0);
        }
        let saved = self.file.map_or(Ok(()), |file| file.close(&self.stdout));
        outcome.unwrap_or(Ok(())).and(drained).and(saved)
    }

    async fn follow(&mut self) -> Result<(), Failure> {
        let mut left = self.flags.limit.unwrap_or(usize::MAX);
        let (mut position, mut page_bytes) = (self.watcher.position(), usize::MAX);
        let mut ticks = interval(TICK);
        while left > 0 {
            let was_listing = self.watcher.is_listing();
            let batch = tokio::select! {
                batch = self.watcher.next() => batch.map_err(|error| self.flags.explain_error(error))?,
                _ = ticks.tick() => {
                    self.on_tick()?;
                    ticks.reset();
                    continue;
                }
            };
            let count = match self.file {
                Some(_) => batch.changes.len(),
                None => batch.changes.len().min(left),
            };
            // There is no position inside a batch, so read it again in smaller ones. A change takes
            // at least a byte, and such a page passes the limit only within its last log entry.
            if count > left && page_bytes > left {
                page_bytes = left;
                let bytes = u32::try_from(left).expect("less than the changes of one batch");
                let request = || self.flags.resume(&position).page_bytes(bytes);
                let opened = self.client.open(request).await;
                self.watcher = opened.map_err(|error| self.flags.explain_error(error))?;
                continue;
            }
            let offset = self.stdout.start_write(self.format(&batch, count)?);
            if let Some(file) = &mut self.file {
                position = self.watcher.position();
                file.advance(position.clone(), offset);
            }
            if let Err(error) = self.stdout.flush().await {
                return end_of_output(&error);
            }
            if was_listing && !self.watcher.is_listing() && count == batch.changes.len() {
                output::print_note("all current values are printed");
            }
            left = left.saturating_sub(count);
        }
        Ok(())
    }

    fn on_tick(&mut self) -> Result<(), Failure> {
        let failure = self.watcher.last_failure();
        match (&failure, self.is_interrupted) {
            (Some(error), false) => report_outage(error),
            (None, true) => output::print_note("the watch continues; no write was missed"),
            _ => {}
        }
        self.is_interrupted = failure.is_some();
        // A file is dropped after an error, because a failed sync must not be retried.
        if let Some(mut file) = self.file.take() {
            file.maybe_save(&self.stdout)?;
            self.file = Some(file);
        }
        Ok(())
    }

    /// Formats the first `count` changes of a batch, and its resolved timestamp if that is all.
    fn format(&self, batch: &Batch, count: usize) -> Result<Vec<u8>, Failure> {
        let mut text = Vec::new();
        for (index, change) in batch.changes[..count].iter().enumerate() {
            let mut event = Event::from_feed(change)?;
            event.is_initial = index + batch.listed >= batch.changes.len();
            // A plain watch prints the same fields on clusters with and without feeds.
            event.expires_at = event.expires_at.filter(|_| self.flags.needs_feed());
            text.extend(event.format(self.global));
            text.push(b'\n');
        }
        if let Some(resolved) = batch.resolved
            && self.flags.resolved_every.is_some()
            && count == batch.changes.len()
        {
            text.extend(format_resolved(resolved, self.global));
            text.push(b'\n');
        }
        Ok(text)
    }
}

pub(super) fn write_error(error: &io::Error) -> Failure {
    Failure::Refused(format!("cannot write the output: {error}"))
}

/// Returns the outcome of a command whose write has failed. A closed pipe is a normal end.
fn end_of_output(error: &io::Error) -> Result<(), Failure> {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Ok(()),
        _ => Err(write_error(error)),
    }
}

/// Returns whether a watch failed to open because a region is unavailable. A refusal, such as a
/// store's limit of watchers, is no outage.
fn is_outage(error: &Error) -> bool {
    match error {
        Error::DefinitelyNot { reason, .. } => !matches!(
            reason,
            Reason::Invalid(_)
                | Reason::BadRequest { .. }
                | Reason::Refused { .. }
                | Reason::Busy { .. }
                | Reason::DiskFull { .. }
        ),
        Error::Undetermined { .. } => true,
    }
}

/// Reports an outage in one line, without the error's list of attempts.
fn report_outage(error: &Error) {
    let error = error.to_string();
    let reason = error.lines().next().unwrap_or_default();
    output::print_note(&format!(
        "some watched keys are unreachable ({reason}); retrying, see `tinykv-ctl status`"
    ));
}
