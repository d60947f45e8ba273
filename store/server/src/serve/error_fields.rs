//! The fields in which each response carries a failure.
//!
//! TiKV's clients read different fields: client-rust checks key errors first, and client-go the
//! region error. Both ignore some fields altogether and would mistake the response for an empty
//! result. A failure is therefore set in every field that one of them reads. The test below has the
//! table.

use tinykv_proto::kvrpcpb as pb;
use tinykv_proto::{archive, backup, errorpb, feed, store};

use super::ErrorFields;

impl ErrorFields {
    /// Returns the text as a key error, if there is one.
    fn key_error(&self) -> Option<pb::KeyError> {
        (!self.text.is_empty()).then(|| pb::KeyError {
            abort: self.text.clone(),
            ..pb::KeyError::default()
        })
    }

    /// Returns the text as the only pair of a list, if there is one.
    fn error_pair(&self) -> Vec<pb::KvPair> {
        let pair = self.key_error().map(|error| pb::KvPair {
            error: Some(Box::new(error)),
            ..pb::KvPair::default()
        });
        pair.into_iter().collect()
    }

    /// Returns the region error, creating one for a refusal that has none.
    ///
    /// `raft_entry_too_large` is the only region error that both clients report immediately. They
    /// retry all others.
    fn always_region_error(self) -> Option<errorpb::Error> {
        self.region_error.or_else(|| {
            Some(errorpb::Error {
                message: self.text,
                raft_entry_too_large: Some(errorpb::RaftEntryTooLarge::default()),
                ..errorpb::Error::default()
            })
        })
    }

    /// Returns the region error for a transactional call. A refusal has none, because client-go
    /// would retry it.
    fn transactional_region_error(self) -> Option<errorpb::Error> {
        self.region_error
            .filter(|error| self.text.is_empty() || error.undetermined_result.is_some())
    }
}

/// Implements `From<ErrorFields>` for responses: the expression after each field fills it, in the order given.
macro_rules! error_fields {
    ($told:ident: $($response:ty),+ => $fields:tt) => {
        $(error_fields!(@one $told $response $fields);)+
    };
    (@one $told:ident $response:ty { $($field:ident: $value:expr),+ $(,)? }) => {
        impl From<ErrorFields> for $response {
            fn from($told: ErrorFields) -> Self {
                let mut response = Self::default();
                ($(response.$field,)+) = ($($value,)+);
                response
            }
        }
    };
}

error_fields!(told:
    archive::ArchiveResponse, backup::RemoveOthersResponse,
    backup::ExportRegionResponse,
    backup::RestoreFileResponse,
    pb::RawGetResponse,
    pb::RawPutResponse,
    pb::RawBatchPutResponse,
    pb::RawDeleteResponse,
    pb::RawBatchDeleteResponse,
    pb::RawDeleteRangeResponse,
    pb::DeleteRangeResponse,
    pb::UnsafeDestroyRangeResponse,
    pb::RawGetKeyTtlResponse,
    pb::RawCasResponse,
    store::RawCountResponse,
    store::RawIncrementResponse,
    store::RawAppendResponse,
    store::RawPutIfResponse,
    store::RawRemoveResponse,
    store::RawExpireResponse,
    store::RawGetExpiryResponse,
    store::RawTransactResponse,
    store::RawWriteResponse,
    store::RawReadStoredResponse,
    store::RawValidateResponse,
    store::RawUnitsResponse,
    feed::ReadFeedResponse,
    store::RawLockingResponse
    => { error: told.text, region_error: told.region_error }
);

error_fields!(told: pb::RawChecksumResponse => {
    error: told.text.clone(),
    region_error: told.always_region_error(),
});

error_fields!(told: pb::RawBatchGetResponse => {
    pairs: told.error_pair(),
    region_error: told.always_region_error(),
});

error_fields!(told: pb::RawScanResponse, pb::RawBatchScanResponse => {
    kvs: told.error_pair(),
    region_error: told.always_region_error(),
});

error_fields!(told: pb::BatchGetResponse, pb::ScanResponse => {
    pairs: told.error_pair(),
    error: told.key_error(),
    region_error: told.transactional_region_error(),
});

error_fields!(told:
    pb::GetResponse,
    pb::CommitResponse,
    pb::BatchRollbackResponse,
    pb::TxnHeartBeatResponse,
    pb::CheckTxnStatusResponse,
    pb::CleanupResponse,
    pb::CheckSecondaryLocksResponse,
    pb::ScanLockResponse,
    pb::ResolveLockResponse
    => { error: told.key_error(), region_error: told.transactional_region_error() }
);

error_fields!(told:
    pb::PrewriteResponse,
    pb::PessimisticLockResponse,
    pb::PessimisticRollbackResponse
    => {
        errors: told.key_error().into_iter().collect(),
        region_error: told.transactional_region_error(),
    }
);

#[cfg(test)]
mod tests;
