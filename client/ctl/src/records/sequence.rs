//! Checks that the records of a long collection are complete and in order.

use bytes::Bytes;
use tinykv_command::value::CollectionKind;

use super::{Problem, Record};

/// The state of the check.
#[derive(Default)]
pub(super) struct SequenceChecker {
    /// The key, kind and offset of the next record, if the last one announced more.
    expected: Option<(Bytes, CollectionKind, u64)>,
    /// The line of the last record.
    line: u64,
}

impl SequenceChecker {
    /// Returns the record if it may follow the previous one.
    pub(super) fn admit(&mut self, record: Record) -> Result<Record, Problem> {
        let (mut continues, expected) = (None, self.expected.take());
        if let Some(chunk) = record.chunk() {
            let at = |offset| (record.key.clone(), chunk.kind, offset);
            continues = (chunk.offset > 0).then(|| at(chunk.offset));
            self.expected = (!chunk.is_last).then(|| at(chunk.end()));
        }
        self.line = record.line;
        let what = match expected {
            _ if expected == continues => return Ok(record),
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
