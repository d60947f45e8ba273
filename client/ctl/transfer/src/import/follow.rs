//! `import --follow`: copies a Redis server as its replica, until the applications switch.
//!
//! [`link`] receives a snapshot and then the stream of writes into a [`spool`]. After the snapshot, each round
//!
//! 1. asks the source for its offset, and for [`copies`] of some [stale keys](tinykv_types::commands::replay) at
//!    that offset,
//! 2. applies the stream up to there, as [`plan`] translates it, and
//! 3. installs the copies.
//!
//! [`checkpoint`] commits each batch together with its offset, so the process may die at any moment. Flushes and
//! changes of functions cannot share that transaction. They run between two commits, and may be repeated. [`status`]
//! decides when the move is complete.
//!
//! Reads from the source block the runtime, while no call to the cluster is in flight.

mod checkpoint;
mod copies;
mod link;
mod plan;
mod requirements;
mod spool;
mod status;
mod unknown;

use std::time::Duration;

use bytes::Bytes;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;
use tinykv_console::progress::Progress;
use tinykv_console::signals::Interrupt;
use tinykv_records::Outcome;
use tokio::sync::oneshot;

use super::check::CheckReport;
use super::read::{self, ReaderOptions, RecordSink};
use super::redis::snapshot::NO_PRODUCER_IDS;
use super::redis::{self, survey};
use super::target::Target;
use super::window::Window;
use super::{Importer, Totals, load, warn};
use crate::collections::Client;
use crate::libraries;
use crate::redis::address::Address;
use crate::redis::connection::Connection;
use checkpoint::{Checkpoint, Position, Step};
use copies::{Copier, KeyCopy};
use link::{Link, Start};
use plan::Action;
use status::{Sample, State, Status};
use unknown::UnknownCommands;

/// The pause after a round that found nothing to do.
const IDLE_PAUSE: Duration = Duration::from_millis(20);

const START_OVER: &str =
    "--replace removes all raw keys and functions from the cluster, and starts over";
const RESUME: &str =
    "the move is not complete; to continue it, run the command again without --replace";

const WHOLE_INPUT: ReaderOptions = ReaderOptions {
    skip: 0,
    resumes_after: 0,
    continues_on_error: false,
    is_transactional: false,
    forms_runs: false,
};

/// The settings of a move.
pub(super) struct Follow<'a> {
    pub(super) global: &'a Global,
    pub(super) address: &'a Address,
    /// Whether to empty the cluster, and start from a new snapshot.
    pub(super) replaces: bool,
    pub(super) concurrency: usize,
}

/// A move after its snapshot.
struct Follower<'a> {
    settings: &'a Follow<'a>,
    link: Link,
    copier: Copier,
    checkpoint: Checkpoint,
    /// The position after the last command that was read.
    position: Position,
    status: Status,
    unknown: UnknownCommands,
    /// False after a command that no further attempt can get past.
    can_resume: bool,
}

/// Returns a warning if a server would refuse a live move.
pub(super) fn predict_refusal(address: &Address) -> Option<String> {
    let checked = Connection::open(address).and_then(|mut it| requirements::check(&mut it));
    checked
        .err()
        .map(|it| format!("--follow would fail, because {it}"))
}

impl Follow<'_> {
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let source = |failure| self.address.attribute(failure);
        warn(&self.check_requirements()?);
        let mut checkpoint = Checkpoint::new(Client::new(self.global));
        let stored = if self.replaces {
            None
        } else {
            checkpoint.take_over().await?
        };
        if stored.is_none() {
            self.check_empty(&checkpoint).await?;
        }
        let (link, start) = Link::open(self.address, stored.as_ref()).map_err(source)?;
        let (link, position) = match (start, stored) {
            (Start::Stream(position), _) => (link, position),
            (Start::Snapshot(position), None) => {
                self.copy_snapshot(link, position, &mut checkpoint).await?
            }
            (Start::Snapshot(_), Some(_)) => {
                return Err(source(Failure::Refused(format!(
                    "it no longer has the writes since the interruption: it is another server, has restarted, or \
                     needs a larger repl-backlog-size or repl-backlog-ttl\n{START_OVER}"
                ))));
            }
        };
        checkpoint.commit(&position).await?;
        let mut follower = Follower {
            settings: self,
            link,
            copier: Copier::open(self.address, &position.history).map_err(source)?,
            checkpoint,
            position,
            status: Status::new(self.global.output()),
            unknown: UnknownCommands::default(),
            can_resume: true,
        };
        let followed = Box::pin(follower.run()).await;
        followed.map_err(|it| {
            it.with_line(if follower.can_resume {
                RESUME
            } else {
                START_OVER
            })
        })
    }

    /// Reads a snapshot as a new move would, and writes nothing.
    pub(super) async fn check(&self) -> Result<(), Failure> {
        let warnings = self.check_requirements()?;
        self.check_empty(&Checkpoint::new(Client::new(self.global)))
            .await?;
        let (mut link, Start::Snapshot(mut position) | Start::Stream(mut position)) =
            Link::open(self.address, None).map_err(|it| self.address.attribute(it))?;
        let events = read::spawn(WHOLE_INPUT, move |each| {
            link.read_snapshot(&mut position, each)
        });
        let progress = Progress::new(None);
        let mut checked = CheckReport::read(
            events.map_err(|it| Failure::Refused(it.to_string()))?,
            &progress,
        )
        .await;
        progress.finish();
        checked.warnings.extend(warnings);
        warn(&checked.warnings);
        checked.conclude(self.global.output())
    }

    /// Reports what would otherwise fail only after the snapshot. Returns warnings.
    fn check_requirements(&self) -> Result<Vec<String>, Failure> {
        if self.address.database.is_some() {
            return Err(Failure::Refused(
                "--follow moves a whole server; remove the database from the URL".to_owned(),
            ));
        }
        Connection::open(self.address)
            .and_then(|mut it| {
                requirements::check(&mut it).and_then(|()| survey::warnings(&mut it))
            })
            .map_err(|it| self.address.attribute(it))
    }

    async fn check_empty(&self, checkpoint: &Checkpoint) -> Result<(), Failure> {
        if !self.replaces && checkpoint.has_keys().await? {
            return Err(Failure::Refused(format!(
                "the cluster has keys, and a new move needs an empty one\n{START_OVER}"
            )));
        }
        Ok(())
    }

    async fn copy_snapshot(
        &self,
        mut link: Link,
        mut position: Position,
        checkpoint: &mut Checkpoint,
    ) -> Result<(Link, Position), Failure> {
        if self.replaces {
            checkpoint.remove().await?;
            checkpoint.flush(None).await?;
            libraries::execute(self.global, vec!["FUNCTION".into(), "FLUSH".into()]).await?;
        }
        output::print_note(&format!("copying a snapshot of {}", self.address));
        let (sender, mut receiver) = oneshot::channel();
        let written = self.write_records(&checkpoint.client, move |each| {
            let outcome = link.read_snapshot(&mut position, each);
            let _import_has_failed = sender.send((link, position));
            outcome
        });
        Box::pin(written)
            .await
            .map_err(|it| it.with_line(&format!("the copy is incomplete; {START_OVER}")))?;
        Ok(receiver.try_recv().expect("the reader has ended"))
    }

    /// Writes records as an ordinary import does. Fails unless all are written.
    async fn write_records(
        &self,
        client: &Client,
        produce: impl FnOnce(RecordSink<'_>) -> Outcome + Send + 'static,
    ) -> Result<(), Failure> {
        let batches =
            read::spawn(WHOLE_INPUT, produce).map_err(|it| Failure::Refused(it.to_string()))?;
        let mut import = Importer {
            target: Target::Raw(client.clone(), load::Uploads::default()),
            input: Outcome::default(),
            resend: true,
            window: Window::new(self.concurrency),
            progress: Progress::new(None),
            totals: Totals::default(),
            end: None,
        };
        import.drive(batches, None).await;
        import.progress.finish();
        warn(&import.input.warnings);
        match import.end {
            Some(failure) => Err(failure),
            None if import.totals.undetermined > 0 => Err(Failure::Unreachable(
                import.totals.undetermined_error.unwrap_or_default(),
            )),
            None => super::complete(import.input, self.global).await,
        }
    }
}

impl Follower<'_> {
    async fn run(&mut self) -> Result<(), Failure> {
        let address = self.settings.address;
        let interrupt = Interrupt::catch_once();
        loop {
            // The signal is looked at first, so that the offset includes all writes before it.
            let (ends, at, start) = (
                interrupt.has_come(),
                self.status.now(),
                self.position.offset,
            );
            let fetched = self.copier.fetch(&self.checkpoint.stale_sample);
            let (offset, copies) = fetched.map_err(|it| address.attribute(it))?;
            let is_idle = copies.is_empty() && offset == start;
            let has_writes = self.apply_until(offset).await?;
            if !is_idle {
                Box::pin(self.install(copies)).await?;
            }
            self.link
                .acknowledge(offset)
                .map_err(|it| address.attribute(it))?;
            let state = self.status.on_round(Sample {
                at,
                has_writes,
                ends,
                stale_keys: self.checkpoint.stale_count,
            })?;
            if state == State::Complete {
                // `MOVE` and `COPY` can fill a database that the stream never selects.
                redis::list_databases(&mut self.copier.connection)
                    .map_err(|it| address.attribute(it))?;
                self.checkpoint.remove().await?;
                self.status.print(state, &self.position, 0, 0);
                return if self.position.has_skipped {
                    Err(Failure::Quiet)
                } else {
                    Ok(())
                };
            }
            self.maybe_print(state)?;
            if is_idle {
                tokio::time::sleep(IDLE_PAUSE).await;
            }
        }
    }

    /// Reads the stream up to an offset, and commits the batches that fill. Returns whether clients have written.
    async fn apply_until(&mut self, offset: u64) -> Result<bool, Failure> {
        let (address, mut has_writes) = (self.settings.address, false);
        while self.position.offset < offset {
            let mut command = self
                .link
                .read_command()
                .map_err(|it| address.attribute(it))?;
            let mut action = plan::action(&command, self.position.database);
            if let Ok(Action::Unknown(database)) = action {
                let resolved =
                    self.unknown
                        .resolve(&mut self.copier.connection, &mut command, database);
                action = resolved.map_err(|it| address.attribute(it))?;
            }
            if !self.position.has_skipped && plan::has_producer_id(&command.words) {
                self.position.has_skipped = true;
                warn(&[NO_PRODUCER_IDS.to_owned()]);
            }
            self.can_resume = action.is_ok();
            let action = action.map_err(|it| address.attribute(Failure::Refused(it)))?;
            has_writes |= plan::is_from_client(&action, &command.words);
            self.position.has_field_expiry |= plan::may_expire_fields(&command);
            let is_separate = matches!(action, Action::Flush(_) | Action::Function(_));
            if is_separate {
                self.checkpoint.commit(&self.position).await?;
            }
            let step = self.perform(action, command.words).await?;
            self.position.offset += command.len;
            if let Some(step) = step {
                self.checkpoint.push(step, &self.position);
            }
            if is_separate || self.checkpoint.is_full() {
                self.checkpoint.commit(&self.position).await?;
                self.link
                    .acknowledge(self.position.offset)
                    .map_err(|it| address.attribute(it))?;
                self.maybe_print(self.status.within_round())?;
            }
        }
        if self.position.offset == offset {
            Ok(has_writes)
        } else {
            Err(address.attribute(Failure::Refused(
                "its offset does not match its stream".to_owned(),
            )))
        }
    }

    /// Performs an action, or returns the step that does so in the next commit.
    async fn perform(
        &mut self,
        action: Action,
        words: Vec<Bytes>,
    ) -> Result<Option<Step>, Failure> {
        match action {
            Action::Ignore => {}
            Action::Select(number) => self.position.database = number,
            Action::Apply(database) => return Ok(Some(Step::Apply(database, words))),
            Action::Copy(keys) => return Ok(Some(Step::MarkStale(keys))),
            Action::Unknown(_) => {
                self.can_resume = false;
                let name = words[0].escape_ascii();
                return Err(self.settings.address.attribute(Failure::Refused(format!(
                    "a client has run {name}, which TinyKV lacks, and which names no keys to copy"
                ))));
            }
            Action::Flush(database) => self.checkpoint.flush(database).await?,
            Action::Function(words) => {
                Box::pin(libraries::execute(self.settings.global, words)).await?
            }
        }
        Ok(None)
    }

    /// Commits the rest of the round, with copies that were taken at the present position.
    async fn install(&mut self, copies: Vec<KeyCopy>) -> Result<(), Failure> {
        let mut long = Vec::new();
        for copy in copies {
            let step = match copy.command() {
                Some(words) => Step::Install(copy.key, Some(words)),
                None => {
                    // An import skips a value that has expired, and would leave the wrong one.
                    let removal =
                        Step::Apply(copy.key.database, vec!["DEL".into(), copy.key.name.clone()]);
                    long.push(copy);
                    removal
                }
            };
            self.checkpoint.push(step, &self.position);
            if self.checkpoint.is_full() {
                self.checkpoint.commit(&self.position).await?;
            }
        }
        if !long.is_empty() {
            self.checkpoint.commit(&self.position).await?;
            let keys = Vec::from_iter(long.iter().map(|it| it.key.clone()));
            self.settings
                .write_records(&self.checkpoint.client, |each| {
                    copies::read_records(long, each)
                })
                .await?;
            for key in keys {
                self.checkpoint
                    .push(Step::Install(key, None), &self.position);
            }
        }
        self.checkpoint.commit(&self.position).await
    }

    fn maybe_print(&mut self, state: State) -> Result<(), Failure> {
        if self.status.is_due(state) {
            let (newest, _) = self
                .copier
                .fetch(&[])
                .map_err(|it| self.settings.address.attribute(it))?;
            let offset = self.position.offset;
            self.status.print(
                state,
                &self.position,
                newest.saturating_sub(offset),
                self.checkpoint.stale_count,
            );
        }
        Ok(())
    }
}
