//! Turns commands into a unit, and the unit's result into their replies.

use bytes::Bytes;
use futures::future::join_all;
use tinykv_types::reply::Reply;
use tinykv_types::script::ScriptId;
use tinykv_types::unit::{Ending, Unit, UnitResult};

use super::Runner;
use crate::cluster::refusal;
use crate::cluster::scripts::no_script;
use crate::cluster::units::SendResult;
use crate::plan::{Command, WatchedKey};
use crate::pubsub::Hub;

/// Commands that are ready to be sent.
#[derive(Debug, Default)]
pub(super) struct PreparedUnit<'a> {
    /// The unit, unless there is nothing to execute or check.
    pub(super) unit: Option<Unit>,
    /// Each command, or its reply if its script or function is unknown or invalid.
    commands: Vec<Result<&'a Command, Reply>>,
}

impl Runner<'_> {
    /// Prepares commands. `watched` is set for a transaction.
    pub(super) async fn prepare<'a>(
        &mut self,
        commands: Vec<&'a Command>,
        watched: Option<Vec<WatchedKey>>,
    ) -> PreparedUnit<'a> {
        let database = commands.first().map(|it| it.database).unwrap_or_default();
        let mut checked = Vec::with_capacity(commands.len());
        let mut runnable = Vec::with_capacity(commands.len());
        for command in commands {
            let mut words = command.words.clone();
            let attached = match command.script.as_deref() {
                Some((id, text)) => self.attach_script(*id, text.as_ref()).await,
                None if command.is_any_of(&["fcall", "fcall_ro"]) => {
                    self.attach_library(&mut words).await
                }
                None => Ok(()),
            };
            runnable.extend(attached.is_ok().then_some(words));
            checked.push(attached.map(|()| command));
        }
        let is_transaction = watched.is_some();
        let watched = watched.into_iter().flatten();
        let (watched, stamps) = watched.map(|it| (it.check, it.stamp)).unzip();
        let unit = Unit {
            is_transaction,
            watched,
            stamps,
            ..self.unit(runnable, database)
        };
        if unit.has_script() {
            self.attachments.hub = Some(self.executor.hub.clone());
        }
        let is_needed = !unit.commands.is_empty() || !unit.watched.is_empty();
        PreparedUnit {
            unit: is_needed.then_some(unit),
            commands: checked,
        }
    }

    /// Resolves the call of a function, and keeps its library's code ready for the leader.
    async fn attach_library(&mut self, words: &mut [Bytes]) -> Result<(), Reply> {
        let libraries = match &mut self.libraries {
            Some(known) => known,
            unread => unread.insert(Box::pin(self.executor.functions.libraries()).await),
        };
        let library = libraries.as_ref().map_err(Reply::clone)?.resolve(words)?;
        self.attachments
            .scripts
            .insert(library.id, library.code.clone());
        Ok(())
    }

    /// Keeps a script's text ready for the leader. This store decides whether a digest is known, since
    /// `SCRIPT FLUSH` does not empty the leaders' caches.
    pub(super) async fn attach_script(
        &mut self,
        id: ScriptId,
        text: Option<&Bytes>,
    ) -> Result<(), Reply> {
        let scripts = &self.executor.scripts;
        let text = match text {
            Some(text) => scripts
                .add(id, text, &self.link.pins)
                .await
                .map(|()| text.clone())?,
            None => scripts.find(id).await?.ok_or_else(no_script)?,
        };
        self.attachments.scripts.insert(id, text);
        Ok(())
    }
}

impl<'a> PreparedUnit<'a> {
    /// Publishes the unit's messages at once. Returns a future of the reply to each command, or of the
    /// only reply if the commands did not run.
    pub(super) fn finish(
        self,
        sent: SendResult,
        hub: &Hub,
    ) -> impl Future<Output = Result<Vec<Reply>, Reply>> + use<'a> {
        let result = require_completed(sent);
        let messages = result.iter().flat_map(|result| &result.messages);
        let counts = join_all(messages.map(|message| hub.publish(message.clone())));
        async move {
            let (result, counts) = (result?, counts.await);
            let mut published = result.messages.iter().zip(counts);
            let mut encoded = result.replies.into_iter();
            let replies = self.commands.into_iter().map(|command| {
                let command = command?;
                let reply = encoded.next().ok_or_else(incomplete_error)?;
                // The leader does not know the number of subscribers.
                if command.is_any_of(&["publish", "spublish"])
                    && reply.starts_with(b":")
                    && let Some((_, count)) =
                        published.find(|(it, _)| it.channel == command.words[1])
                {
                    return Ok(Reply::count(count));
                }
                Ok(Reply::Encoded(reply))
            });
            Ok(replies
                .map(|reply: Result<_, Reply>| reply.unwrap_or_else(|error| error))
                .collect())
        }
    }
}

/// Returns the result of a unit whose commands have run, and otherwise the reply to send.
pub(super) fn require_completed(sent: SendResult) -> Result<UnitResult, Reply> {
    let result = sent.map_err(refusal::from_unit_error)?;
    match result.ending {
        Ending::Done | Ending::Blocked(_) => Ok(result),
        Ending::WatchFailed => Err(Reply::NullArray),
        Ending::Failed(error) => Err(Reply::coded_error(error)),
    }
}

/// Returns the encoded reply to a unit of one command.
pub(crate) fn only_reply(sent: SendResult) -> Result<Bytes, Reply> {
    require_completed(sent)?
        .replies
        .pop()
        .ok_or_else(incomplete_error)
}

fn incomplete_error() -> Reply {
    Reply::coded_error("UNDETERMINED the leader's response lacks a reply")
}
