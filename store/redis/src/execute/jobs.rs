//! Executes the jobs of a connection, as units at the leaders of their keys.
//!
//! Neighbours in a pipeline share a call. `prepared` turns commands into a unit and its result into replies,
//! and `exec` adds a transaction's other commands. `watch` and `blocking` execute the commands that can need
//! several units.

mod blocking;
mod exec;
mod prepared;
mod watch;

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all, ready};
use tinykv_keys::Database;
use tinykv_mutants::{Mutant, planted};
use tinykv_process::process::Stop;
use tinykv_process::security::Session;
use tinykv_types::functions::Libraries;
use tinykv_types::number;
use tinykv_types::reply::{Protocol, Reply};
use tinykv_types::unit::{Unit, UnitResult};

use crate::cluster::refusal::Outcome;
use crate::cluster::scripts::Pins;
use crate::cluster::units::{Attachments, SendError, SendResult};
use crate::execute::{Executor, access};
use crate::plan::{Command, Item, Job};
use prepared::PreparedUnit;

pub(crate) use prepared::only_reply;

/// The state that a connection shares with its jobs.
#[derive(Debug, Default)]
pub(crate) struct ConnectionState {
    /// Requested when the client has sent its last byte or the store stops.
    pub(crate) closing: Stop,
    pins: Pins,
}

/// Executes one batch of jobs.
pub(crate) struct Runner<'a> {
    pub(crate) executor: &'a Executor,
    pub(crate) link: &'a ConnectionState,
    pub(crate) caller: Session,
    pub(crate) protocol: Protocol,
    pub(crate) attachments: Attachments,
    /// The libraries, once a job has called a function. The jobs of a batch share one read.
    pub(crate) libraries: Option<Result<Arc<Libraries>, Reply>>,
    /// The error of the call if it has failed, and the raw keys of the jobs that it has failed.
    pub(crate) failure: Option<(SendError, Vec<Bytes>)>,
}

impl Runner<'_> {
    /// Executes the leading jobs of a [batch](Job::batch) and returns their replies. The others have not
    /// run. There is no reply only if the connection is closing while a command is blocked.
    pub(crate) async fn run(&mut self, jobs: &[Arc<Job>]) -> Vec<Reply> {
        let (executor, first) = (self.executor, &*jobs[0]);
        if let Job::Blocking(command) = first {
            return Vec::from_iter(self.block(command).boxed().await.unwrap_or_else(Some));
        }
        let _permit = executor.calls.acquire().await;
        match access::grants(&self.caller) {
            Ok(grants) => self.attachments.grants = grants,
            Err(denial) => return vec![access::denial_reply(&denial)],
        }
        let outcome = match first {
            Job::Watch { keys, watched } => self.watch(keys, watched).boxed().await,
            Job::Transaction(it) if !first.is_batchable() => self.exec_unbatched(it).boxed().await,
            Job::Command(it) if is_planted_split(it) => self.run_key_by_key(it).boxed().await,
            Job::Command(it) if jobs.len() == 1 && !it.may_publish() => {
                let unit = self.unit(vec![it.words.clone()], it.database);
                let sent = self.send(unit).await;
                if let Err(error) = &sent {
                    self.failure = Some((error.clone(), first.needed_keys()));
                }
                only_reply(sent).map(Reply::Encoded)
            }
            _ => return self.run_batch(jobs).boxed().await,
        };
        vec![outcome.unwrap_or_else(|error| error)]
    }

    /// Executes the leading jobs in one call.
    async fn run_batch(&mut self, jobs: &[Arc<Job>]) -> Vec<Reply> {
        let (mut drafts, mut units) = (Vec::with_capacity(jobs.len()), Vec::new());
        for job in jobs {
            let mut draft = match &**job {
                Job::Command(command) => Ok(self.prepare(vec![command], None).await),
                Job::Transaction(transaction) => match exec::checks(transaction) {
                    Ok(checks) => {
                        let commands = transaction.items.iter().filter_map(Item::command).collect();
                        Ok(self.prepare(commands, Some(checks)).await)
                    }
                    Err(refusal) => Err(refusal),
                },
                _ => Ok(PreparedUnit::default()),
            };
            let unit = draft.as_mut().ok().and_then(|draft| draft.unit.take());
            drafts.push((job, draft, unit.is_some()));
            units.extend(unit);
        }
        let results = if units.is_empty() {
            Vec::new()
        } else {
            self.executor
                .sender
                .run_leading(units, &self.attachments)
                .await
        };
        if let Some(Err(error)) = results.first() {
            let sent = drafts.iter().filter(|(.., has_unit)| *has_unit);
            let keys = sent
                .take(results.len())
                .flat_map(|(job, ..)| job.needed_keys());
            self.failure = Some((error.clone(), keys.collect()));
        }
        let (mut results, mut replies) = (results.into_iter(), Vec::new());
        for (job, draft, has_unit) in drafts {
            let sent = if has_unit {
                results.next()
            } else {
                Some(Ok(UnitResult::default()))
            };
            let Some(sent) = sent else { break };
            replies.push(match draft {
                Ok(draft) => self.finish(job, draft, sent),
                Err(refusal) => ready(refusal).boxed(),
            });
        }
        join_all(replies).await
    }

    /// Publishes a job's messages at once, which fixes their order. Returns a future of its reply.
    fn finish<'a>(
        &'a self,
        job: &'a Job,
        draft: PreparedUnit<'a>,
        sent: SendResult,
    ) -> BoxFuture<'a, Reply> {
        let hub = &self.executor.hub;
        if let Job::Publish(message) = job {
            return hub.publish(message.clone()).map(Reply::count).boxed();
        }
        let replies = draft.finish(sent, hub);
        Box::pin(async move {
            match (replies.await, job) {
                (Err(refusal), _) => refusal,
                (Ok(replies), Job::Transaction(transaction)) => {
                    transaction.has_run.get_or_init(|| ());
                    Reply::Array(self.merge(&transaction.items, replies).await)
                }
                (Ok(mut replies), _) => replies.remove(0),
            }
        })
    }

    /// The mistake of two mutants: runs an `MSET` or `DEL` as one unit for each key.
    async fn run_key_by_key(&self, command: &Command) -> Outcome {
        let (width, mut removed) = (1 + usize::from(command.is_any_of(&["mset"])), None);
        for part in command.words[1..].chunks(width) {
            let words = [&command.words[..1], part].concat();
            let sent = self.send(self.unit(vec![words], command.database)).await;
            let count = number::parse(only_reply(sent)?[1..].trim_ascii_end());
            removed = count.map(|count| count + removed.unwrap_or(0));
        }
        Ok(removed.map_or(Reply::OK, Reply::Integer))
    }

    fn unit(&self, commands: Vec<Vec<Bytes>>, database: Database) -> Unit {
        Unit {
            commands,
            database,
            protocol: self.protocol,
            times: self.executor.shared.clock.read(),
            ..Unit::default()
        }
    }

    async fn send(&self, unit: Unit) -> SendResult {
        self.executor.sender.run_one(unit, &self.attachments).await
    }
}

fn is_planted_split(command: &Command) -> bool {
    (planted(Mutant::SetManyByRegion) && command.is_any_of(&["mset"]))
        || (planted(Mutant::RemovalByRegion) && command.is_any_of(&["del", "unlink"]))
}
