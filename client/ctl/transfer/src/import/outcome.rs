//! Tracks the outcome of a batch's records across the first attempt and any resends.

use std::collections::BTreeSet;

use bytes::Bytes;
use tinykv_client::{BatchError, Error, Reason, TransactionError};
use tinykv_console::failure::Failure;
use tinykv_records::Record;
use tinykv_redis::units::SendError;

use super::read::Batch;
use crate::collections::send_failure;

/// The keys of a batch that are not known to be written. All other keys were written.
#[derive(Debug, Default)]
pub(super) struct BatchOutcome {
    /// Keys whose write may have been applied, or may still be applied later.
    pub(super) undetermined: BTreeSet<Bytes>,
    /// Keys that were not written and never will be.
    pub(super) not_written: BTreeSet<Bytes>,
    /// The error of a rejected write. Once it is set, nothing is resent and the import stops.
    pub(super) refused: Option<Failure>,
    /// The most recent error that left a write undetermined.
    pub(super) undetermined_error: Option<String>,
    /// Number of resent records, counting every resend.
    pub(super) resent: u64,
    /// Whether the last attempt failed only because stores were busy.
    was_busy: bool,
}

impl BatchOutcome {
    /// Records the response to an attempt. The first attempt covers the whole batch, and each later
    /// one covers exactly the undetermined keys.
    pub(super) fn on_answer(&mut self, answer: Result<(), BatchError>) {
        let doubted = std::mem::take(&mut self.undetermined);
        let Err(error) = answer else {
            return;
        };
        self.was_busy = error.failed.iter().all(|part| is_busy(&part.error));
        for part in error.failed {
            if part.error.is_undetermined() {
                self.undetermined_error = Some(part.error.to_string());
                self.undetermined.extend(part.keys);
                continue;
            }
            for key in part.keys {
                // A key rejected in this attempt may have been written by the previous one.
                if doubted.contains(&key) {
                    self.undetermined.insert(key);
                } else {
                    self.not_written.insert(key);
                }
            }
            self.refused.get_or_insert_with(|| part.error.into());
        }
    }

    /// Records that the collections with these keys are not completely written.
    pub(super) fn on_load_failed(&mut self, keys: BTreeSet<Bytes>, error: SendError) {
        let is_undetermined = matches!(error, SendError::Undetermined(_));
        // Only undetermined keys are resent, and they stay so.
        if is_undetermined || self.resent > 0 {
            self.undetermined.extend(keys)
        } else {
            self.not_written.extend(keys)
        }
        if is_undetermined {
            self.undetermined_error = Some(error.to_string());
        } else {
            self.refused = Some(send_failure(error));
        }
    }

    /// Records the outcome of a transaction that wrote `records`.
    pub(super) fn on_commit(&mut self, records: &[Record], outcome: Result<(), TransactionError>) {
        let doubted = std::mem::take(&mut self.undetermined);
        let Err(error) = outcome else {
            return;
        };
        self.was_busy = matches!(&error, TransactionError::Call(error) if is_busy(error));
        let keys = records.iter().map(|record| record.key.clone());
        if error.is_undetermined() {
            self.undetermined_error = Some(error.to_string());
            self.undetermined.extend(keys);
            return;
        }
        // An earlier transaction may have written a key that this one did not.
        (self.undetermined, self.not_written) = keys.partition(|key| doubted.contains(key));
        self.refused = Some(error.into());
    }

    /// Returns whether the whole batch can be written again once the stores have caught up. No write of it
    /// can take effect later, and it continues no collection.
    pub(super) fn may_repeat(&self, batch: &Batch) -> bool {
        self.was_busy && self.resent == 0 && !batch.records.iter().any(|it| it.is_chunk)
    }

    /// Returns the records of all undetermined keys, in order, for resending. Returns none if a
    /// write was rejected.
    pub(super) fn records_to_resend(&self, batch: &Batch) -> Vec<Record> {
        if self.refused.is_some() {
            return Vec::new();
        }
        let doubted = batch
            .records
            .iter()
            .filter(|record| self.undetermined.contains(&record.key));
        doubted.cloned().collect()
    }
}

fn is_busy(error: &Error) -> bool {
    matches!(
        error,
        Error::DefinitelyNot {
            reason: Reason::Busy { .. },
            ..
        }
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tinykv_client::{AttemptLog, Doubt, FailedPart};

    use super::*;

    fn batch() -> Batch {
        let mut batch = Batch::default();
        for (line, key) in [(1, "a"), (2, "b"), (3, "c"), (4, "a")] {
            batch.push(Record {
                line,
                key: Bytes::from(key),
                value: Bytes::from(line.to_string()),
                is_chunk: false,
                expires_at: None,
                text_bytes: 4,
            });
        }
        batch
    }

    fn story() -> Box<AttemptLog> {
        Box::new(AttemptLog::new(Duration::ZERO, Duration::ZERO))
    }

    fn lost(keys: &[&'static str]) -> FailedPart {
        let doubt = Doubt::Told {
            message: "lost".to_owned(),
        };
        FailedPart {
            keys: keys.iter().map(|key| Bytes::from(*key)).collect(),
            error: Error::Undetermined {
                doubt,
                story: story(),
            },
        }
    }

    fn refused(keys: &[&'static str]) -> FailedPart {
        FailedPart {
            keys: keys.iter().map(|key| Bytes::from(*key)).collect(),
            error: Error::DefinitelyNot {
                reason: Reason::NoLeader,
                story: story(),
            },
        }
    }

    fn answer(failed: Vec<FailedPart>) -> Result<(), BatchError> {
        let applied = Vec::new();
        Err(BatchError { applied, failed })
    }

    #[test]
    fn only_undetermined_records_are_resent_in_order() {
        let mut fate = BatchOutcome::default();
        fate.on_answer(answer(vec![lost(&["a", "c"])]));
        let repeated = fate.records_to_resend(&batch()).into_iter();
        let repeated: Vec<_> = repeated.map(|it| (it.key, it.value)).collect();
        let expected = [("a", "1"), ("c", "3"), ("a", "4")];
        assert_eq!(
            repeated,
            expected.map(|(key, value)| (Bytes::from(key), Bytes::from(value)))
        );
        fate.on_answer(answer(vec![lost(&["c"])]));
        assert_eq!(fate.records_to_resend(&batch()).len(), 1);
        fate.on_answer(Ok(()));
        assert!(fate.records_to_resend(&batch()).is_empty());
        assert!(fate.undetermined.is_empty() && fate.not_written.is_empty());
    }

    #[test]
    fn a_batch_is_repeated_only_if_all_its_failures_were_busy_stores() {
        let busy = || FailedPart {
            keys: vec![Bytes::from("a")],
            error: Error::DefinitelyNot {
                reason: Reason::Busy {
                    reason: "compaction is behind".to_owned(),
                },
                story: story(),
            },
        };
        let may_repeat = |failed| {
            let mut fate = BatchOutcome::default();
            fate.on_answer(answer(failed));
            fate.may_repeat(&batch())
        };
        assert!(may_repeat(vec![busy()]));
        assert!(!may_repeat(vec![busy(), lost(&["b"])]));
        assert!(!may_repeat(vec![busy(), refused(&["b"])]));
        assert!(!BatchOutcome::default().may_repeat(&batch()));
    }

    #[test]
    fn a_refused_record_is_unwritten_and_stops_resending() {
        let mut fate = BatchOutcome::default();
        fate.on_answer(answer(vec![refused(&["b"]), lost(&["a"])]));
        assert_eq!(fate.not_written, BTreeSet::from([Bytes::from("b")]));
        assert_eq!(fate.undetermined, BTreeSet::from([Bytes::from("a")]));
        assert!(fate.records_to_resend(&batch()).is_empty());
        assert_eq!(fate.refused.map(|failure| failure.exit_code()), Some(1));
    }

    #[test]
    fn an_undetermined_record_stays_undetermined_if_its_resend_is_refused() {
        let mut fate = BatchOutcome::default();
        fate.on_answer(answer(vec![lost(&["a"])]));
        fate.on_answer(answer(vec![refused(&["a"])]));
        assert_eq!(fate.undetermined, BTreeSet::from([Bytes::from("a")]));
        assert!(fate.not_written.is_empty());
    }
}
