//! The record of the cluster's archive or standby. Placement stores it for `tinykv-archive`.

use bytes::Bytes;
use tinykv_replica::{Decoder, Encoder, FormatError};

use super::{Reply, RowChange, State};

/// The record, with the facts about it that placement acts on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveRow {
    /// The number of changes so far.
    pub revision: u64,
    /// Whether a store has to coordinate.
    pub is_active: bool,
    /// Whether the regions refuse clients and merges.
    pub is_closed: bool,
    /// An encoded `tinykv.archive.Record`.
    pub encoded: Bytes,
}

impl ArchiveRow {
    pub(super) fn encode(&self, out: &mut Encoder) {
        out.u64(self.revision);
        out.flag(self.is_active);
        out.flag(self.is_closed);
        out.bytes(&self.encoded);
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<ArchiveRow, FormatError> {
        Ok(ArchiveRow {
            revision: from.u64()?,
            is_active: from.flag()?,
            is_closed: from.flag()?,
            encoded: from.bytes()?,
        })
    }
}

impl State {
    /// Returns the record of the archive or standby.
    pub fn archive(&self) -> &ArchiveRow {
        &self.archive
    }

    pub(super) fn set_archive(&mut self, row: ArchiveRow, changes: &mut Vec<RowChange>) -> Reply {
        if row.revision == self.archive.revision + 1 {
            changes.push(RowChange::put_archive(&row));
            self.archive = row;
        }
        if !self.archive.is_closed {
            self.set_primary_configuration(self.archive.revision, Bytes::new(), changes);
        }
        Reply::Done
    }

    /// Returns the encoded users and settings of a standby's primary.
    pub(crate) fn primary_configuration(&self) -> &Bytes {
        &self.primary_configuration
    }

    /// The revision keeps a coordinator that has stalled from bringing back older users.
    pub(super) fn set_primary_configuration(
        &mut self,
        revision: u64,
        encoded: Bytes,
        changes: &mut Vec<RowChange>,
    ) -> Reply {
        if revision == self.archive.revision && encoded != self.primary_configuration {
            changes.push(RowChange::put_primary_configuration(&encoded));
            self.primary_configuration = encoded;
        }
        Reply::Done
    }
}
