//! Queues this store's blocked consumers of each stream group.
//!
//! An entry goes to one consumer of a group, and consumers of the same group and streams all find the
//! same. Only the first of them therefore waits at the leaders and tries again. The next takes over when
//! that one leaves for any reason. It misses no entry, because it waits for a change from what it saw itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_types::commands::consumer_group;
use tinykv_types::unit::Blocked;
use tokio::sync::Notify;

/// The queues that have a consumer. Each connection is in at most one.
#[derive(Debug, Default)]
pub(super) struct ConsumerQueues(Mutex<BTreeMap<QueueId, Queue>>);

/// A consumer in its queue. Dropping it leaves the queue.
pub(super) struct QueuedConsumer<'a> {
    queues: &'a ConsumerQueues,
    id: QueueId,
    number: u64,
    is_first: Arc<Notify>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueueId {
    group: Bytes,
    /// The raw keys of the streams.
    keys: Vec<Bytes>,
}

/// The consumers, numbered in the order of their arrival. The first one is notified.
type Queue = BTreeMap<u64, Arc<Notify>>;

impl ConsumerQueues {
    /// Queues a blocked command, or returns `None` if it has no group.
    pub(super) fn join(&self, blocked: &Blocked) -> Option<QueuedConsumer<'_>> {
        let id = QueueId {
            group: consumer_group(&blocked.retry)?.clone(),
            keys: blocked.keys.iter().map(|it| it.key.clone()).collect(),
        };
        let mut queues = self.0.lock();
        let queue = queues.entry(id.clone()).or_default();
        let number = queue.last_key_value().map_or(0, |(last, _)| last + 1);
        let is_first = Arc::clone(queue.entry(number).or_default());
        if queue.len() == 1 {
            is_first.notify_one();
        }
        Some(QueuedConsumer {
            queues: self,
            id,
            number,
            is_first,
        })
    }
}

impl QueuedConsumer<'_> {
    /// Waits until the consumer is the first of its queue. This is cancel-safe.
    pub(super) async fn until_first(&self) {
        self.is_first.notified().await;
        // It stays the first.
        self.is_first.notify_one();
    }
}

impl Drop for QueuedConsumer<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        let queue = queues
            .get_mut(&self.id)
            .expect("a queue outlives its consumers");
        queue.remove(&self.number);
        match queue.values().next() {
            Some(first) => first.notify_one(),
            None => drop(queues.remove(&self.id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tinykv_command::effects::Check;

    use super::*;

    #[test]
    fn one_consumer_of_each_group_and_stream_is_first() {
        let queues = ConsumerQueues::default();
        let join = |key: &'static str, command: &'static str| {
            queues.join(&Blocked {
                keys: vec![Check {
                    key: key.into(),
                    digest: None,
                }],
                is_exclusive: false,
                timeout_ms: 0,
                retry: command.split(' ').map(Bytes::from).collect(),
            })
        };
        assert!(join("group", "XREAD STREAMS group 0").is_none());
        assert!(join("group", "BLPOP group 0").is_none());
        let commands = [
            ("s", "XREADGROUP GROUP g a STREAMS s >"),
            ("s", "xreadgroup count 1 group g group streams s >"),
            ("s", "XREADGROUP GROUP g c STREAMS s >"),
            ("s", "XREADGROUP GROUP g a GROUP h a STREAMS s >"),
            ("t", "XREADGROUP GROUP g a STREAMS t >"),
        ];
        let mut consumers = Vec::from(commands.map(|(key, it)| join(key, it).expect(it)));
        for expected in [
            &[true, false, false, true, true][..],
            &[true, false, true, true],
        ] {
            let are_first = consumers
                .iter()
                .map(|it| it.until_first().now_or_never().is_some());
            assert_eq!(Vec::from_iter(are_first), expected);
            consumers.remove(0);
        }
        drop(consumers);
        assert!(queues.0.lock().is_empty());
    }
}
