//! The questions about connections that all stores answer together.
//!
//! Each store answers with byte strings that differ from those of the other stores. They are merged in
//! ascending order.

use bytes::Bytes;
use tinykv_types::number;
use tinykv_types::reply::Reply;
use tokio::time::Instant;

use super::{Clients, Filter, slow_log};

/// A question or an order for all stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Query {
    pub(crate) verb: Verb,
    /// The options of a [`Filter`], or one number.
    pub(crate) arguments: Vec<Bytes>,
}

/// The kind of a query. Its number is sent to other stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    List = 0,
    Kill = 1,
    /// The old form of `CLIENT KILL`, which fails if nothing matches.
    KillAddress = 2,
    SlowLogGet = 3,
    SlowLogLength = 4,
    SlowLogReset = 5,
    SetSlowLogThreshold = 6,
    SetSlowLogCapacity = 7,
    /// Starts to record commands for the monitor with this id.
    StartMonitor = 8,
    /// Takes the recorded commands.
    ReadMonitor = 9,
}

impl Query {
    pub(crate) fn with_number(verb: Verb, number: impl ToString) -> Query {
        Query {
            verb,
            arguments: vec![number.to_string().into()],
        }
    }

    pub(crate) fn encode(&self) -> Vec<Bytes> {
        [&[vec![self.verb as u8].into()], &self.arguments[..]].concat()
    }

    pub(crate) fn decode(words: &[Bytes]) -> Option<Query> {
        use Verb::*;
        let (tag, arguments) = words.split_first()?;
        let verbs = [
            List,
            Kill,
            KillAddress,
            SlowLogGet,
            SlowLogLength,
            SlowLogReset,
            SetSlowLogThreshold,
            SetSlowLogCapacity,
            StartMonitor,
            ReadMonitor,
        ];
        let verb = verbs.into_iter().find(|it| tag[..] == [*it as u8])?;
        Some(Query {
            verb,
            arguments: arguments.to_vec(),
        })
    }

    /// Executes the query on one store.
    pub(crate) fn answer(&self, clients: &Clients) -> Vec<Bytes> {
        let (log, monitor) = (&clients.slow_log, self.number().cast_unsigned());
        let matching = || {
            Filter::parse(&self.arguments)
                .map(|it| clients.matching(&it))
                .unwrap_or_default()
        };
        match self.verb {
            Verb::List => return matching().iter().map(|it| it.line().into()).collect(),
            Verb::Kill | Verb::KillAddress => {
                let killed = matching();
                for client in &killed {
                    clients.remove(client.id);
                    client.kill();
                }
                return killed.iter().map(|it| it.id.to_string().into()).collect();
            }
            Verb::SlowLogGet => return log.newest(self.count()),
            Verb::SlowLogLength => return log.sort_keys(),
            Verb::SlowLogReset => log.clear(),
            Verb::SetSlowLogThreshold => log.set_threshold_us(self.number()),
            Verb::SetSlowLogCapacity => log.set_capacity(self.count()),
            Verb::StartMonitor | Verb::ReadMonitor => {
                return clients.monitors.take(monitor, Instant::now());
            }
        }
        Vec::new()
    }

    /// Returns the reply for the merged answers of all stores.
    pub(crate) fn reply(&self, answers: &[Bytes]) -> Reply {
        match self.verb {
            Verb::List => Reply::Verbatim(*b"txt", answers.concat().into()),
            Verb::Kill | Verb::SlowLogLength => Reply::count(answers.len() as u64),
            Verb::KillAddress if answers.is_empty() => Reply::error("No such client"),
            Verb::SlowLogGet => Reply::Array(
                answers
                    .iter()
                    .rev()
                    .take(self.count())
                    .map(slow_log::reply_of)
                    .collect(),
            ),
            Verb::ReadMonitor => Reply::Encoded(answers.concat().into()),
            Verb::StartMonitor
                if let Some(refusal) = answers.iter().find(|it| it.starts_with(b"-")) =>
            {
                Reply::Encoded(refusal.clone())
            }
            _ => Reply::OK,
        }
    }

    fn number(&self) -> i64 {
        self.arguments
            .first()
            .and_then(|it| number::parse(it))
            .unwrap_or(0)
    }

    /// Returns the number as a count, in which a negative one means all.
    fn count(&self) -> usize {
        usize::try_from(self.number()).unwrap_or(usize::MAX)
    }
}
