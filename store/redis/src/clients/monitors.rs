//! The commands of this store's connections that `MONITOR` has yet to show.
//!
//! A monitoring connection polls all stores. A store records only while it is polled, and a slow monitor
//! loses lines instead of delaying commands.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_keys::Database;
use tokio::time::Instant;

use super::Client;

/// The pause between two polls of a monitor.
pub(crate) const MONITOR_INTERVAL: Duration = Duration::from_millis(20);

/// Time without a poll after which a monitor is forgotten.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Maximum number of monitors. They share their lines.
const MONITORS_MAX: usize = 64;

/// Maximum size of a monitor's unread lines.
const UNREAD_BYTES_MAX: usize = 1 << 20;

/// Length at which a line is cut.
const LINE_BYTES_MAX: usize = 16 << 10;

/// The commands whose arguments can contain a password.
const REDACTED: [&str; 6] = ["auth", "hello", "acl", "config", "migrate", "sentinel"];

/// The monitors of all stores that poll this one.
#[derive(Debug, Default)]
pub(crate) struct Monitors {
    is_active: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    by_id: BTreeMap<u64, Unread>,
    /// The time of the last line. Times are distinct, so sorting keeps the order.
    last_time: Duration,
}

#[derive(Debug)]
struct Unread {
    lines: Vec<Bytes>,
    bytes: usize,
    dropped: u64,
    polled: Instant,
}

impl Monitors {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Records a command that arrived at the Unix time `now`.
    pub(crate) fn record(
        &self,
        words: &[Bytes],
        client: &Client,
        database: Database,
        now: Duration,
    ) {
        let text = format!("[{database} {}]{}", client.endpoints.peer, quoted(words));
        let mut state = self.state.lock();
        state
            .by_id
            .retain(|_, it| it.polled.elapsed() < SILENCE_MAX);
        self.is_active
            .store(!state.by_id.is_empty(), Ordering::Relaxed);
        let line = state.line(now, &text);
        for unread in state.by_id.values_mut() {
            if unread.bytes < UNREAD_BYTES_MAX {
                unread.bytes += size_of::<Bytes>() + line.len();
                unread.lines.push(line.clone());
            } else {
                unread.dropped += 1;
            }
        }
    }

    /// Returns a monitor's encoded lines, and records further ones for it.
    pub(super) fn take(&self, id: u64, now: Instant) -> Vec<Bytes> {
        let mut state = self.state.lock();
        let taken = state.by_id.remove(&id);
        state.by_id.retain(|_, it| now - it.polled < SILENCE_MAX);
        if state.by_id.len() >= MONITORS_MAX {
            return vec![
                format!("-ERR at most {MONITORS_MAX} connections can monitor at once\r\n").into(),
            ];
        }
        state.by_id.insert(
            id,
            Unread {
                lines: Vec::new(),
                bytes: 0,
                dropped: 0,
                polled: now,
            },
        );
        self.is_active.store(true, Ordering::Relaxed);
        let Some(Unread {
            mut lines, dropped, ..
        }) = taken
        else {
            return Vec::new();
        };
        if dropped > 0 {
            lines.push(state.line(
                Duration::ZERO,
                &format!("[0 tinykv:0] \"({dropped} commands are not shown)\""),
            ));
        }
        lines
    }
}

impl State {
    fn line(&mut self, now: Duration, text: &str) -> Bytes {
        self.last_time = now.max(self.last_time + Duration::from_micros(1));
        let (seconds, micros) = (self.last_time.as_secs(), self.last_time.subsec_micros());
        format!("+{seconds}.{micros:06} {text}\r\n").into()
    }
}

/// Quotes each word as Redis does, with a space before it.
fn quoted(words: &[Bytes]) -> String {
    let is_secret = REDACTED
        .iter()
        .any(|it| words[0].eq_ignore_ascii_case(it.as_bytes()));
    let mut text = String::new();
    for (at, word) in words.iter().enumerate() {
        let word: &[u8] = if is_secret && at > 0 {
            b"(redacted)"
        } else {
            word
        };
        text.push_str(" \"");
        for byte in word.iter().take(LINE_BYTES_MAX.saturating_sub(text.len())) {
            match byte {
                b'\'' => text.push('\''),
                _ => text.extend(byte.escape_ascii().map(char::from)),
            }
        }
        if text.len() >= LINE_BYTES_MAX {
            return text + "... (cut)\"";
        }
        text.push('"');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_and_passwords_hidden() {
        assert_eq!(
            quoted(&["set".into(), "a'\"\r\n\0".into()]),
            r#" "set" "a'\"\r\n\x00""#
        );
        assert_eq!(
            quoted(&["Auth".into(), "secret".into()]),
            r#" "Auth" "(redacted)""#
        );
    }

    #[test]
    fn a_slow_monitor_learns_how_many_commands_it_has_lost() {
        let (monitors, words) = (Monitors::default(), [Bytes::from(vec![b'x'; 1 << 20])]);
        assert!(
            monitors
                .take(1, Instant::now() + 100 * SILENCE_MAX)
                .is_empty()
        );
        for _ in 0..70 {
            monitors.record(
                &words,
                &Client::example(2),
                Database::default(),
                Duration::ZERO,
            );
        }
        let lines = monitors.take(1, Instant::now());
        assert!(lines.is_sorted() && lines[0].ends_with(b"x... (cut)\"\r\n"));
        assert!(lines[64].ends_with(b"(6 commands are not shown)\"\r\n"));
    }
}
