//! Executes the commands that wait for an element.
//!
//! The command is tried, and tried again whenever a leader reports that one of its keys has changed.
//! Only a wait is ever cancelled: an attempt may pop an element, so it runs to its end.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{OptionFuture, select_all};
use tinykv_client::retry::Access;
use tinykv_command::value::PlacementTime;
use tinykv_types::call::{Request, Response, Wait, Waiter, WaiterId};
use tinykv_types::commands;
use tinykv_types::reply::Reply;
use tinykv_types::unit::{Blocked, Ending};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::Runner;
use super::prepared::{only_reply, require_completed};
use crate::cluster::refusal::error_reply;
use crate::execute::access;
use crate::execute::consumers::QueuedConsumer;
use crate::plan::{Command, raw_key};

/// Time allowed for a wait request. A leader answers within 5 s.
const WAIT_TIME_MAX: Duration = Duration::from_secs(6);

/// Interval between the attempts of a command that finds no free slot for its wait request.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which a queued consumer checks its grants.
const GRANTS_INTERVAL: Duration = Duration::from_secs(5);

/// Minimum duration of a wait that ends without a change.
const WAIT_TIME_MIN: Duration = Duration::from_millis(50);

/// Maximum number of words after the keys of a valid pop: an end, `COUNT` and its number.
const POP_OPTIONS_MAX: usize = 3;

/// The commands that pop from the first of their keys that has an element.
const POP_COMMANDS: [&str; 6] = ["blpop", "brpop", "bzpopmin", "bzpopmax", "blmpop", "bzmpop"];

impl Runner<'_> {
    /// Returns the reply to a blocking command, or `None` if the connection is closing.
    pub(super) async fn block(&mut self, command: &Command) -> Result<Option<Reply>, Reply> {
        let (start, since) = (Instant::now(), self.executor.sender.now());
        let (mut command, mut before) = (command.clone(), Vec::new());
        let (mut consumer, mut until) = (None, None);
        self.attachments.waiter = Some(Waiter {
            id: WaiterId(self.executor.env.random_u64()),
            left_ms: None,
        });
        loop {
            self.attachments.waiter = self.waiter(until);
            self.attachments.grants =
                access::grants(&self.caller).map_err(|it| access::denial_reply(&it))?;
            let (reply, blocked) = match self.attempt(&command).await? {
                Some((reply, Some(blocked))) => (reply, blocked),
                done => return Ok(done.map(|(reply, _)| reply)),
            };
            let limit = Some(Duration::from_millis(blocked.timeout_ms)).filter(|it| !it.is_zero());
            until = limit.and_then(|limit| start.checked_add(limit));
            consumer = consumer.or_else(|| self.executor.consumers.join(&blocked));
            let _counted = self.executor.metrics.on_block();
            let change = async {
                if let Some(consumer) = &consumer {
                    self.wait_in_queue(&command, consumer).await?;
                }
                // The last wait ended without a change, and the next may do the same.
                let pause = (before == blocked.keys).then(|| sleep(WAIT_TIME_MIN / 10));
                let waited = self.wait(&command, &blocked, since, until).await;
                OptionFuture::from(pause).await;
                waited
            };
            tokio::select! {
                biased;
                () = self.link.closing.requested() => return Ok(None),
                Some(()) = OptionFuture::from(until.map(sleep_until)) => return Ok(Some(reply)),
                waited = change => waited?,
            }
            (command.words, before) = (blocked.retry, blocked.keys);
        }
    }

    /// Describes the client to a leader. Its command times out at `until`.
    fn waiter(&self, until: Option<Instant>) -> Option<Waiter> {
        let left = until.map(|it| it.saturating_duration_since(Instant::now()));
        let left_ms = left.and_then(|it| u64::try_from(it.as_millis()).ok());
        self.attachments.waiter.map(|it| Waiter { left_ms, ..it })
    }

    /// Tries a command once, unless the connection is closing. Returns its reply, and its wait if it has
    /// found nothing.
    async fn attempt(&self, command: &Command) -> Result<Option<(Reply, Option<Blocked>)>, Reply> {
        let _permit = self.executor.calls.acquire().await;
        let parts = self.split_pop(command).await?;
        let (is_split, mut keys, mut last) = (parts.len() > 1, Vec::new(), None);
        for words in parts {
            if self.link.closing.is_requested() {
                return Ok(None);
            }
            let mut result =
                require_completed(self.send(self.unit(vec![words], command.database)).await)?;
            let ending = std::mem::take(&mut result.ending);
            let reply = Reply::Encoded(only_reply(Ok(result))?);
            let Ending::Blocked(mut blocked) = ending else {
                return Ok(Some((reply, None)));
            };
            keys.append(&mut blocked.keys);
            last = Some((reply, blocked));
        }
        keys.sort_unstable();
        Ok(last.map(|(reply, mut blocked)| {
            blocked.keys = keys;
            if is_split {
                blocked.retry.clone_from(&command.words);
            }
            (reply, Some(blocked))
        }))
    }

    /// Splits a valid pop wherever its keys change region, which keeps their priority.
    async fn split_pop(&self, command: &Command) -> Result<Vec<Vec<Bytes>>, Reply> {
        let words = &command.words;
        let spec = commands::find(&words[0]).filter(|_| command.is_any_of(&POP_COMMANDS));
        let positions = spec
            .map(|spec| spec.key_positions(words))
            .unwrap_or_default();
        let keys: Option<Vec<_>> = positions
            .iter()
            .map(|at| raw_key(command.database, &words[*at]))
            .collect();
        let (Some(keys), &[first, .., last]) = (keys, &positions[..]) else {
            return Ok(vec![words.clone()]);
        };
        // Each part would get a copy of these words, which the leader then refuses.
        if words[last + 1..].len() > POP_OPTIONS_MAX {
            return Ok(vec![words.clone()]);
        }
        let runs = self
            .executor
            .sender
            .split_by_region(&keys, |key| Some(key))
            .await
            .map_err(error_reply)?;
        let mut next = first;
        let parts = runs.iter().map(|run| {
            let mut part = [
                &words[..first],
                &words[next..next + run.len()],
                &words[last + 1..],
            ]
            .concat();
            if command.is_any_of(&["blmpop", "bzmpop"]) {
                part[first - 1] = run.len().to_string().into();
            }
            next += run.len();
            part
        });
        Ok(parts.collect())
    }

    /// Waits until a consumer is the first of its queue. Fails if the caller loses a grant.
    async fn wait_in_queue(
        &self,
        command: &Command,
        consumer: &QueuedConsumer<'_>,
    ) -> Result<(), Reply> {
        while timeout(GRANTS_INTERVAL, consumer.until_first())
            .await
            .is_err()
        {
            self.check_grants(command)?;
        }
        Ok(())
    }

    fn check_grants(&self, command: &Command) -> Result<(), Reply> {
        access::check_command(command, &self.caller).map_err(|denial| {
            let name = crate::plan::name(&command.words);
            access::denial_reply(&self.caller.record_denial(name, denial))
        })
    }

    /// Waits until a key may have changed. Fails if the caller loses a grant.
    async fn wait(
        &self,
        command: &Command,
        blocked: &Blocked,
        since: PlacementTime,
        until: Option<Instant>,
    ) -> Result<(), Reply> {
        let (sender, is_exclusive) = (&self.executor.sender, blocked.is_exclusive);
        loop {
            let runs = sender
                .split_by_region(&blocked.keys, |it| Some(&it.key))
                .await
                .map_err(error_reply)?;
            let mut waits = Vec::with_capacity(runs.len());
            for keys in runs {
                waits.push(
                    self.wait_at_leader(Wait {
                        keys: keys.to_vec(),
                        is_exclusive,
                        since,
                        waiter: self.waiter(until),
                    })
                    .boxed(),
                );
            }
            let (has_changed, ..) = select_all(waits).await;
            self.check_grants(command)?;
            if has_changed {
                return Ok(());
            }
        }
    }

    /// Returns whether the command should be tried again. After a failure it is, so that it reports an
    /// outage that lasts.
    async fn wait_at_leader(&self, wait: Wait) -> bool {
        let Ok(_slot) = timeout(POLL_INTERVAL, self.executor.waits.acquire()).await else {
            return true;
        };
        let home = wait
            .keys
            .first()
            .map(|it| it.key.clone())
            .unwrap_or_default();
        let (request, pause) = (Request::Wait(wait).encode(), sleep(WAIT_TIME_MIN));
        let response = self
            .executor
            .client
            .units(home, request, Access::Read, WAIT_TIME_MAX)
            .await;
        let response = response.ok().and_then(|it| Response::decode(&it).ok());
        if response != Some(Response::Woken(true)) {
            pause.await;
        }
        response != Some(Response::Woken(false))
    }
}
