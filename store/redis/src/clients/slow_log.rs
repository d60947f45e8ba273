//! The latest slow commands of this store's connections.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tinykv_types::reply::{Protocol, Reply};

use super::Client;

/// Maximum size of the entries, beyond which the oldest are dropped.
const BYTES_MAX: usize = 2 << 20;

/// The number of words that an entry keeps, and the bytes that it keeps of each. Both are Redis's.
const WORDS_MAX: usize = 32;
const WORD_BYTES_MAX: usize = 128;

/// An entry begins with its id and its connection's id, which order the entries of all stores.
const SORT_KEY_BYTES: usize = 16;

/// A store's part of `SLOWLOG`.
#[derive(Debug)]
pub(crate) struct SlowLog {
    /// The duration from which a command is logged. If it is negative, none is.
    threshold_us: AtomicI64,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    /// Each is a sort key and an encoded reply. The newest is first.
    all: VecDeque<Bytes>,
    bytes: usize,
    capacity: usize,
    last_id: u64,
}

impl Default for SlowLog {
    fn default() -> SlowLog {
        SlowLog {
            threshold_us: AtomicI64::new(10_000),
            entries: Mutex::new(Entries {
                capacity: 128,
                ..Entries::default()
            }),
        }
    }
}

impl SlowLog {
    pub(crate) fn threshold_us(&self) -> i64 {
        self.threshold_us.load(Ordering::Relaxed)
    }

    pub(crate) fn capacity(&self) -> usize {
        self.entries.lock().capacity
    }

    pub(crate) fn is_slow(&self, duration: Duration) -> bool {
        u64::try_from(self.threshold_us()).is_ok_and(|us| duration >= Duration::from_micros(us))
    }

    /// Adds a command that ended at the Unix time `now`. That time in microseconds is its id.
    pub(crate) fn record(
        &self,
        words: &[Bytes],
        client: &Client,
        duration: Duration,
        now: Duration,
    ) {
        let name = client.description.lock().name.clone();
        let mut entries = self.entries.lock();
        entries.last_id = (now.as_micros() as u64).max(entries.last_id + 1);
        let mut entry = BytesMut::new();
        entry.put_u64(entries.last_id);
        entry.put_u64(client.id);
        let fields = vec![
            Reply::count(entries.last_id),
            Reply::count(now.as_secs()),
            Reply::count(duration.as_micros() as u64),
            Reply::strings(shortened(words)),
            Reply::text(client.endpoints.peer),
            Reply::Bulk(name),
        ];
        Reply::Array(fields).encode(Protocol::Resp2, &mut entry);
        entries.bytes += entry.len();
        entries.all.push_front(entry.freeze());
        entries.trim();
    }

    pub(super) fn newest(&self, count: usize) -> Vec<Bytes> {
        self.entries
            .lock()
            .all
            .iter()
            .take(count)
            .cloned()
            .collect()
    }

    pub(super) fn sort_keys(&self) -> Vec<Bytes> {
        self.entries
            .lock()
            .all
            .iter()
            .map(|it| it.slice(..SORT_KEY_BYTES))
            .collect()
    }

    pub(super) fn clear(&self) {
        let mut entries = self.entries.lock();
        (entries.all, entries.bytes) = (VecDeque::new(), 0);
    }

    pub(super) fn set_threshold_us(&self, us: i64) {
        self.threshold_us.store(us, Ordering::Relaxed);
    }

    pub(super) fn set_capacity(&self, capacity: usize) {
        let mut entries = self.entries.lock();
        entries.capacity = capacity;
        entries.trim();
    }
}

impl Entries {
    fn trim(&mut self) {
        while (self.all.len() > self.capacity || self.bytes > BYTES_MAX)
            && let Some(oldest) = self.all.pop_back()
        {
            self.bytes -= oldest.len();
        }
    }
}

/// Returns an entry's part of the reply to `SLOWLOG GET`.
pub(super) fn reply_of(entry: &Bytes) -> Reply {
    Reply::Encoded(entry.slice(SORT_KEY_BYTES.min(entry.len())..))
}

fn shortened(words: &[Bytes]) -> Vec<Bytes> {
    let shorten = |word: &Bytes| match word.split_at_checked(WORD_BYTES_MAX) {
        Some((kept, rest @ [_, ..])) => {
            [kept, format!("... ({} more bytes)", rest.len()).as_bytes()]
                .concat()
                .into()
        }
        _ => word.clone(),
    };
    let mut kept = Vec::from_iter(words.iter().take(WORDS_MAX).map(shorten));
    if words.len() > WORDS_MAX {
        kept[WORDS_MAX - 1] =
            format!("... ({} more arguments)", words.len() + 1 - WORDS_MAX).into();
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_commands_are_shortened_and_the_log_is_bounded() {
        let (log, words) = (SlowLog::default(), vec![Bytes::from(vec![b'x'; 130]); 40]);
        let kept = shortened(&words);
        assert!(kept[0].ends_with(b"x... (2 more bytes)"));
        assert_eq!(kept[31..], ["... (9 more arguments)"]);
        log.set_capacity(usize::MAX);
        for _ in 0..500 {
            log.record(&words, &Client::example(1), Duration::ZERO, Duration::ZERO);
        }
        let entries = log.newest(usize::MAX);
        assert!(entries.is_sorted_by(|a, b| a > b) && entries.concat().len() <= BYTES_MAX);
        log.set_capacity(2);
        assert_eq!(log.newest(usize::MAX), entries[..2]);
    }
}
