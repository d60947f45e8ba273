//! The lines that wait for the disk, and the limit on repeated refusals.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::ChangeKind;

/// Maximum number of queued lines. Only administrative changes may use the second half.
const LINES_MAX: usize = 8192;
/// Number of refusals in a period that get a line each, for one user and reason.
const REFUSALS_PER_PERIOD_MAX: u64 = 10;
const PERIOD: Duration = Duration::from_secs(1);

/// A user's name, which is empty for unidentified callers, and the reason of a refusal.
type Source = (String, &'static str);

/// The lines that are not yet written. Lines beyond the limit are counted and dropped.
#[derive(Debug, Default)]
pub(super) struct Queue {
    lines: Vec<String>,
    lost: u64,
    /// The end of the period that began with the first of `refusals`.
    period_end: Option<Instant>,
    /// The number of refusals in the period, and the last one that has no line.
    refusals: BTreeMap<Source, (u64, Option<Value>)>,
}

impl Queue {
    pub(super) fn push_change(&mut self, kind: ChangeKind, line: &Value) {
        match kind {
            ChangeKind::Administrative => self.push(line, LINES_MAX),
            ChangeKind::Repeatable => self.push(line, LINES_MAX / 2),
        }
    }

    pub(super) fn push_refusal(&mut self, source: Source, line: Value, now: Instant) {
        self.maybe_end_period(now);
        self.period_end.get_or_insert(now + PERIOD);
        let (count, last) = self.refusals.entry(source).or_default();
        *count += 1;
        if *count > REFUSALS_PER_PERIOD_MAX {
            *last = Some(line);
        } else {
            self.push(&line, LINES_MAX / 2);
        }
    }

    /// Takes the lines that are due, and the number of those that were dropped.
    pub(super) fn take(&mut self, now: Instant) -> (Vec<String>, u64) {
        self.maybe_end_period(now);
        (
            std::mem::take(&mut self.lines),
            std::mem::take(&mut self.lost),
        )
    }

    /// Returns the time at which further lines may become due.
    pub(super) fn period_end(&self) -> Option<Instant> {
        self.period_end
    }

    pub(super) fn has_lines(&self) -> bool {
        !self.lines.is_empty()
    }

    /// Adds one line for the surplus refusals of each source: the last of them, with their `count`.
    fn maybe_end_period(&mut self, now: Instant) {
        if self.period_end.take_if(|end| *end <= now).is_none() {
            return;
        }
        for (count, last) in std::mem::take(&mut self.refusals).into_values() {
            if let Some(mut line) = last {
                line["count"] = json!(count - REFUSALS_PER_PERIOD_MAX);
                self.push(&line, LINES_MAX / 2);
            }
        }
    }

    fn push(&mut self, line: &Value, lines_max: usize) {
        if self.lines.len() < lines_max {
            self.lines.push(format!("{line}\n"));
        } else {
            self.lost += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refuse(queue: &mut Queue, user: &str, reason: &'static str, now: Instant) {
        queue.push_refusal((user.to_owned(), reason), json!({ "user": user }), now);
    }

    #[test]
    fn a_flood_of_refusals_is_counted_and_hides_no_other_refusal() {
        let (mut queue, start) = (Queue::default(), Instant::now());
        (0..1000).for_each(|_| refuse(&mut queue, "shop", "no_grant", start));
        refuse(&mut queue, "shop", "wrong_secret", start);
        refuse(&mut queue, "blog", "no_grant", start);
        let (lines, lost) = queue.take(start + PERIOD / 2);
        assert_eq!((lines.len(), lost), (12, 0));

        assert_eq!(queue.period_end(), Some(start + PERIOD));
        let (lines, _) = queue.take(start + PERIOD);
        let [line] = &lines[..] else {
            panic!("{lines:?}")
        };
        let line: Value = serde_json::from_str(line).expect("JSON");
        assert_eq!(line, json!({ "user": "shop", "count": 990 }));

        refuse(&mut queue, "shop", "no_grant", start + PERIOD);
        assert_eq!(queue.take(start + 9 * PERIOD).0.len(), 1);
        assert_eq!(queue.period_end(), None);
    }

    #[test]
    fn refusals_and_range_deletes_leave_room_for_administrative_changes() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        for user in 0..LINES_MAX {
            refuse(&mut queue, &user.to_string(), "no_grant", now);
            queue.push_change(ChangeKind::Repeatable, &json!("delete"));
        }
        (0..LINES_MAX / 2).for_each(|_| queue.push_change(ChangeKind::Administrative, &json!(0)));
        let (lines, lost) = queue.take(now);
        assert_eq!(
            lines.iter().filter(|it| *it == "0\n").count(),
            LINES_MAX / 2
        );
        assert_eq!(lost as usize, LINES_MAX * 3 / 2);
    }
}
