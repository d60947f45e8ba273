//! Executes the jobs of a connection, as units at the leaders of their keys.
//!
//! Neighbours in a pipeline share a call. `draft` turns commands into a unit and its result into replies,
//! and `exec` adds a transaction's other commands. `by_region` and `blocking` execute the commands that
//! can need several units.

mod blocking;
mod by_region;
mod draft;
mod exec;

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all, ready};
use tinykv_keys::Database;
use tinykv_process::process::Stop;
use tinykv_process::security::Session;
use tinykv_types::unit::{Unit, UnitResult};

use crate::command::{Item, Job, Work};
use crate::library::Pins;
use crate::reply::{Protocol, Reply};
use crate::units::{Attachments, Sent};
use crate::{RespServer, access};
use draft::Draft;

pub(crate) use draft::only_reply;

/// The state that a connection shares with its jobs.
#[derive(Debug, Default)]
pub(crate) struct Link {
    /// Requested when the client has sent its last byte or the store stops.
    pub(crate) closing: Stop,
    pins: Pins,
}

/// Executes one batch of jobs.
pub(crate) struct Runner<'a> {
    pub(crate) server: &'a RespServer,
    pub(crate) link: &'a Link,
    pub(crate) caller: Session,
    pub(crate) protocol: Protocol,
    pub(crate) attachments: Attachments,
}

impl Runner<'_> {
    /// Executes the leading jobs of a [batch](Job::batch) and returns their replies. The others have not
    /// run. There is no reply only if the connection is closing while a command is blocked.
    pub(crate) async fn run(mut self, jobs: Vec<Arc<Job>>) -> Vec<Reply> {
        let (server, first) = (self.server, &jobs[0]);
        if let Work::Blocking(command) = &first.work {
            return Vec::from_iter(self.block(command).boxed().await.unwrap_or_else(Some));
        }
        let _permit = server.calls.acquire().await;
        match access::grants(&self.caller) {
            Ok(grants) => self.attachments.grants = grants,
            Err(denial) => return vec![access::refusal(&denial)],
        }
        let outcome = match &first.work {
            Work::Watch { keys, watched } => self.watch(keys, watched).boxed().await,
            Work::Transaction(it) if !first.can_share() => self.exec_alone(it).boxed().await,
            work => match self.split_removal(work).await {
                Some(units) => self.remove(units).boxed().await,
                None => return self.run_together(&jobs).await,
            },
        };
        vec![outcome.unwrap_or_else(|error| error)]
    }

    /// Executes the leading jobs in one call.
    async fn run_together(&mut self, jobs: &[Arc<Job>]) -> Vec<Reply> {
        let (mut drafts, mut units) = (Vec::with_capacity(jobs.len()), Vec::new());
        for job in jobs {
            if !drafts.is_empty() && self.split_removal(&job.work).await.is_some() {
                break;
            }
            let mut draft = match &job.work {
                Work::Command(command) => Ok(self.draft(vec![command], None).await),
                Work::Transaction(transaction) => match exec::checks(transaction) {
                    Ok(checks) => {
                        let commands = transaction.items.iter().filter_map(Item::command).collect();
                        Ok(self.draft(commands, Some(checks)).await)
                    }
                    Err(refusal) => Err(refusal),
                },
                _ => Ok(Draft::default()),
            };
            let unit = draft.as_mut().ok().and_then(|draft| draft.unit.take());
            drafts.push((job, draft, unit.is_some()));
            units.extend(unit);
        }
        let results = match units.is_empty() {
            true => Vec::new(),
            false => {
                self.server
                    .stores
                    .sender
                    .run_leading(units, &self.attachments)
                    .await
            }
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
                Ok(draft) => self.finish(&job.work, draft, sent),
                Err(refusal) => ready(refusal).boxed(),
            });
        }
        join_all(replies).await
    }

    /// Publishes a job's messages at once, which fixes their order. Returns a future of its reply.
    fn finish<'a>(&'a self, work: &'a Work, draft: Draft<'a>, sent: Sent) -> BoxFuture<'a, Reply> {
        let hub = &self.server.stores.hub;
        if let Work::Publish(message) = work {
            return hub.publish(message.clone()).map(Reply::count).boxed();
        }
        let replies = draft.finish(sent, hub);
        Box::pin(async move {
            match (replies.await, work) {
                (Err(refusal), _) => refusal,
                (Ok(replies), Work::Transaction(transaction)) => {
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
            times: self.server.shared.clock.read(),
            ..Unit::default()
        }
    }

    async fn send(&self, unit: Unit) -> Sent {
        self.server
            .stores
            .sender
            .run_one(unit, &self.attachments)
            .await
    }
}
