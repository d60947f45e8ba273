//! Executes the commands of a transaction that are not part of its unit.
//!
//! They run after the commit. A flush or a change of libraries cuts the transaction: the commands before it
//! and those after it are separate units.

use std::mem::take;

use futures::FutureExt;
use tinykv_types::functions::usage;
use tinykv_types::reply::Reply;
use tinykv_types::unit::UnitResult;
use tokio::task::coop::consume_budget;

use super::Runner;
use crate::cluster::refusal;
use crate::cluster::refusal::Outcome;
use crate::cluster::scripts::ScriptCall;
use crate::execute::audit::AuditedCall;
use crate::execute::calls;
use crate::plan::{Action, Call, Item, Transaction, WatchedKey, WatchedKeys};

impl Runner<'_> {
    /// Executes a transaction that contains calls.
    pub(super) async fn exec_unbatched(&mut self, transaction: &Transaction) -> Outcome {
        let executor = self.executor;
        let (mut checks, mut replies) = (checks(transaction)?, Vec::new());
        let cuts = |item: &Item| match item.call() {
            Some(Call::Flush(keyspace)) => executor.flushable.check(*keyspace).is_ok(),
            _ => changes_libraries(item),
        };
        let mut parts: Vec<_> = transaction.items.split_inclusive(cuts).collect();
        // An empty transaction still checks the watched keys.
        parts.resize(parts.len().max(1), &[]);
        let mut bytes = 0;
        for items in parts {
            self.libraries = None;
            for item in items {
                if let Some(Call::Script(ScriptCall::Load(text, _))) = item.call() {
                    // The unit may run the script. An error is reported when the call itself runs.
                    let _ = self
                        .attach_script(tinykv_lua::script_id(text), Some(text))
                        .await;
                }
            }
            let commands = items.iter().filter_map(Item::command).collect();
            let mut draft = self.prepare(commands, Some(take(&mut checks))).await;
            let sent = match draft.unit.take() {
                Some(unit) => self.send(unit).await,
                None => Ok(UnitResult::default()),
            };
            match draft.finish(sent, &executor.hub).await {
                Ok(of_unit) => {
                    let merged = self.merge(items, of_unit).await;
                    bytes += merged.iter().map(Reply::size).sum::<usize>();
                    replies.extend(merged);
                }
                Err(error) if replies.is_empty() => return Err(error),
                Err(error) => {
                    return Err(refusal::partial_failure_reply(
                        "the commands up to a flush or FUNCTION were executed",
                        error,
                    ));
                }
            }
            if bytes > executor.reply_bytes_max && replies.len() < transaction.items.len() {
                return Err(refusal::partial_failure_reply(
                    "the commands up to a flush or FUNCTION were executed",
                    too_long_error(executor.reply_bytes_max),
                ));
            }
        }
        transaction.has_run.get_or_init(|| ());
        Ok(Reply::Array(replies))
    }

    /// Executes the actions among `items`, and puts their replies between those of the unit.
    pub(super) async fn merge(&self, items: &[Item], of_unit: Vec<Reply>) -> Vec<Reply> {
        let (mut of_unit, mut replies) = (of_unit.into_iter(), Vec::with_capacity(items.len()));
        let (mut bytes, bytes_max) = (0, self.executor.reply_bytes_max);
        for item in items {
            let Item::Action(action) = item else {
                replies.extend(of_unit.next());
                continue;
            };
            if bytes > bytes_max {
                replies.push(too_long_error(bytes_max));
                continue;
            }
            // Most actions never wait, so a long transaction would keep other tasks from running.
            consume_budget().await;
            let reply = match self.executor.resolve(Action::clone(action), &self.caller) {
                Action::Answer(reply) => reply,
                Action::Call(call) => {
                    let audited = AuditedCall::begin(&call, &self.caller);
                    let reply = calls::dispatch(self.executor, call.clone()).boxed().await;
                    audited.end(&call, &reply);
                    reply
                }
                other => unreachable!("{other:?} is never queued"),
            };
            bytes += reply.size();
            replies.push(reply);
        }
        replies
    }
}

/// Returns the state that the watched keys must have.
pub(super) fn checks(transaction: &Transaction) -> Result<Vec<WatchedKey>, Reply> {
    transaction
        .watched
        .as_ref()
        .map_or(Ok(Vec::new()), WatchedKeys::checks)
}

fn changes_libraries(item: &Item) -> bool {
    matches!(item.call(), Some(Call::Function(words)) if usage(words).writes())
}

fn too_long_error(bytes_max: usize) -> Reply {
    Reply::error(format!(
        "the transaction's replies take more than {bytes_max} bytes"
    ))
}
