//! Executes the jobs of a connection, as units at the leaders of their keys.
//!
//! Neighbours in a pipeline share a call. `prepared` turns commands into a unit and its result into replies,
//! and `exec` adds a transaction's other commands. `by_region` and `blocking` execute the commands that
//! can need several units.

mod blocking;
mod by_region;
mod exec;
mod prepared;

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all, ready};
use tinykv_keys::Database;
use tinykv_process::process::Stop;
use tinykv_process::security::Session;
use tinykv_types::functions::Libraries;
use tinykv_types::reply::{Protocol, Reply};
use tinykv_types::unit::{Unit, UnitResult};

use crate::cluster::scripts::Pins;
use crate::cluster::units::{Attachments, SendResult};
use crate::execute::{Executor, access};
use crate::plan::{Item, Job};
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
}

impl Runner<'_> {
    /// Executes the leading jobs of a [batch](Job::batch) and returns their replies. The others have not
    /// run. There is no reply only if the connection is closing while a command is blocked.
    pub(crate) async fn run(mut self, jobs: &[Arc<Job>]) -> Vec<Reply> {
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
            job => match (self.split_removal(job).await, job) {
                (Some(units), _) => self.remove(units).boxed().await,
                (None, Job::Command(it)) if jobs.len() == 1 && !it.may_publish() => {
                    let unit = self.unit(vec![it.words.clone()], it.database);
                    only_reply(self.send(unit).await).map(Reply::Encoded)
                }
                (None, _) => return self.run_batch(jobs).boxed().await,
            },
        };
        vec![outcome.unwrap_or_else(|error| error)]
    }

    /// Executes the leading jobs in one call.
    async fn run_batch(&mut self, jobs: &[Arc<Job>]) -> Vec<Reply> {
        let (mut drafts, mut units) = (Vec::with_capacity(jobs.len()), Vec::new());
        for job in jobs {
            if !drafts.is_empty() && self.split_removal(job).await.is_some() {
                break;
            }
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
