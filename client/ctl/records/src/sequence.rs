//! Checks that the records of a collection are complete and in order, and that a store accepts them.

use bytes::Bytes;
use tinykv_command::value::CollectionKind;
use tinykv_keys::Database;
use tinykv_types::portable::Validator;

use super::{Problem, Record, UtcTime};

/// The state of the check.
#[derive(Default)]
pub(super) struct SequenceChecker {
    /// The key, kind and offset of the next record, if the last one announced more.
    expected: Option<(Bytes, CollectionKind, u64)>,
    /// The line of the last record.
    line: u64,
    /// The check of the current collection's elements.
    validator: Validator,
    /// The expiry in its first record, which holds for all of them.
    expires_at: Option<UtcTime>,
}

impl SequenceChecker {
    /// Returns the record if it may follow the previous one.
    pub(super) fn admit(&mut self, mut record: Record) -> Result<Record, Problem> {
        let (mut continues, expected) = (None, self.expected.take());
        self.line = record.line;
        let mut fault = None;
        if let Some(chunk) = record.chunk() {
            let at = |offset| (record.key.clone(), chunk.kind, offset);
            continues = (chunk.offset > 0).then(|| at(chunk.offset));
            self.expected = (!chunk.is_last).then(|| at(chunk.end()));
            if chunk.offset == 0 {
                (self.validator, self.expires_at) = (Validator::default(), record.expires_at);
            }
            record.expires_at = self.expires_at;
            let checked = match Database::of(&record.key) {
                Some(_) => self.validator.admit(&chunk),
                None => Err("its key has a prefix that is reserved for databases 1 to 15"),
            };
            fault = checked
                .err()
                .map(|it| format!("not a valid {}: {it}", chunk.kind.name()));
        }
        let what = match expected {
            _ if expected == continues => match fault {
                Some(what) => what,
                None => return Ok(record),
            },
            Some((_, kind, offset)) => {
                format!(
                    "the {} of the previous record must continue here, at offset {offset}",
                    kind.name()
                )
            }
            None => "the earlier records of this collection are missing".to_owned(),
        };
        Err(Problem::at(record.line, None, what))
    }

    /// Returns the problem of a file that ends here, if any.
    pub(super) fn end(self) -> Option<Problem> {
        let what = format!("the file ends inside a {}", self.expected?.1.name());
        Some(Problem::fatal(self.line, what))
    }
}
