//! A connection to a store's Redis port. Like TCP, it loses nothing until the store's process ends.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::model::NIL;
use super::requests::Request;
use crate::transactions::{Net, text};

/// The client's end.
pub(super) struct Socket {
    commands: mpsc::UnboundedSender<Bytes>,
    replies: mpsc::UnboundedReceiver<Bytes>,
    /// The lines that were received and not yet parsed. They end with a whole reply.
    lines: VecDeque<String>,
}

/// The store's end.
pub(crate) struct AcceptedSocket {
    pub(crate) commands: mpsc::UnboundedReceiver<Bytes>,
    pub(crate) replies: mpsc::UnboundedSender<Bytes>,
    /// The network on which the store calls leaders.
    pub(crate) net: Arc<Net>,
}

/// A reply in RESP2.
pub(super) enum Reply {
    /// One scalar or the elements of an array, in the model's form.
    Values(Vec<String>),
    /// The null array of an `EXEC`.
    Aborted,
    Error(String),
}

impl Socket {
    /// Connects to a random store. If that is down, the socket is closed.
    pub(super) async fn connect(net: &Arc<Net>) -> Socket {
        let (commands, store_commands) = mpsc::unbounded_channel();
        let (store_replies, replies) = mpsc::unbounded_channel();
        let accepted = AcceptedSocket {
            commands: store_commands,
            replies: store_replies,
            net: Arc::clone(net),
        };
        net.connect(accepted).await;
        Socket {
            commands,
            replies,
            lines: VecDeque::new(),
        }
    }

    /// Sends requests as inline commands, in one segment.
    pub(super) fn send(&self, requests: &[Request]) {
        let lines = requests.iter().flat_map(Request::lines);
        let segment = String::from_iter(lines.map(|line| line + "\r\n"));
        let _the_replies_end_too = self.commands.send(segment.into());
    }

    /// Returns whether the store's end is gone, so that nothing sent from now on can run.
    pub(super) fn is_closed(&self) -> bool {
        self.commands.is_closed()
    }

    /// Returns the last reply to the oldest unanswered request, or `None` if the store has ended first.
    pub(super) async fn receive(&mut self, request: &Request) -> Option<Reply> {
        let mut last = None;
        for _ in request.lines() {
            if self.lines.is_empty() {
                let segment = text(&self.replies.recv().await?);
                self.lines.extend(segment.lines().map(str::to_owned));
            }
            last = Some(self.parse_reply());
        }
        last
    }

    fn parse_reply(&mut self) -> Reply {
        let line = self.next_line();
        match line.split_at(1) {
            ("-", error) => Reply::Error(error.to_owned()),
            ("*", "-1") => Reply::Aborted,
            ("*", count) => Reply::Values(self.parse_elements(count)),
            _ => Reply::Values(vec![self.parse_value(&line)]),
        }
    }

    fn parse_elements(&mut self, count: &str) -> Vec<String> {
        let count: usize = count.parse().expect("an array begins with its length");
        let element = |_| {
            let line = self.next_line();
            self.parse_value(&line)
        };
        (0..count).map(element).collect()
    }

    fn parse_value(&mut self, first_line: &str) -> String {
        match first_line.split_at(1) {
            ("$", "-1") => NIL.to_owned(),
            ("$", _) => self.next_line(),
            ("*", count) => self.parse_elements(count).join(" "),
            (_, scalar) => scalar.to_owned(),
        }
    }

    fn next_line(&mut self) -> String {
        self.lines.pop_front().expect("replies arrive whole")
    }
}
