//! Carries the questions and answers for reads at followers, on the control lane.
//!
//! A reader writes its question to the socket itself, and the thread that receives it answers.

use std::time::Duration;

use tinykv_proto::peer;
use tinykv_raft::GroupId;
use tinykv_replica::{QuestionId, ReadMessage, StoreId};

use super::service::check_current;
use super::watch::{commit_from_proto, commit_to_proto};
use super::{AdmittedStore, CONTROL_LANE, Rejection, Shared, Transport};
use crate::regions::directory::Directory;

impl Transport {
    /// Sends the directory's questions that are due.
    pub(crate) fn send_questions(&self, directory: &Directory) {
        let Shared { identity, env, .. } = &*self.shared;
        self.send_read_messages(directory.take_questions(identity.start_number, env.now()));
    }

    pub(super) fn on_read_message(
        &self,
        guest: &AdmittedStore,
        message: peer::ReadMessage,
    ) -> Result<(), Rejection> {
        check_current(guest)?;
        let Shared {
            identity,
            env,
            sink,
            ..
        } = &*self.shared;
        self.send_read_messages(sink.on_read_message(
            guest.store,
            read_message_from_proto(message),
            identity.start_number,
            env.as_ref(),
        ));
        Ok(())
    }

    fn send_read_messages(&self, messages: Vec<(StoreId, ReadMessage)>) {
        for (store, message) in messages {
            if matches!(message, ReadMessage::Question { .. }) {
                self.shared.metrics.read_questions.inc();
            }
            let queue = self.queue(store, CONTROL_LANE);
            queue.push_read_message(read_message_to_proto(message));
            queue.flush();
        }
    }
}

/// Converts a question or an answer from its protobuf form.
pub fn read_message_from_proto(message: peer::ReadMessage) -> ReadMessage {
    let groups = |ids: Vec<u64>| ids.into_iter().map(GroupId).collect();
    let id = QuestionId {
        boot: message.boot,
        number: message.number,
        sent_at: Duration::from_nanos(message.sent_at_ns),
    };
    if message.asked.is_empty() {
        ReadMessage::Answer {
            id,
            commits: message.commits.into_iter().map(commit_from_proto).collect(),
            refused: groups(message.refused),
        }
    } else {
        ReadMessage::Question {
            id,
            groups: groups(message.asked),
        }
    }
}

/// Converts a question or an answer to its protobuf form.
pub fn read_message_to_proto(message: ReadMessage) -> peer::ReadMessage {
    let ids = |groups: Vec<GroupId>| groups.into_iter().map(|it| it.0).collect();
    let (id, asked, commits, refused) = match message {
        ReadMessage::Question { id, groups } => (id, groups, Vec::new(), Vec::new()),
        ReadMessage::Answer {
            id,
            commits,
            refused,
        } => (id, Vec::new(), commits, refused),
    };
    peer::ReadMessage {
        boot: id.boot,
        number: id.number,
        sent_at_ns: u64::try_from(id.sent_at.as_nanos()).unwrap_or(u64::MAX),
        asked: ids(asked),
        commits: commits
            .into_iter()
            .map(|(group, entry)| commit_to_proto(group, entry))
            .collect(),
        refused: ids(refused),
    }
}
