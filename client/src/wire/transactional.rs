//! The store requests of MVCC transactions.
//!
//! Each request is idempotent, however late a duplicate arrives: the store repeats its first
//! response and changes nothing. All of them are therefore retried like reads. Key errors are part
//! of the response, and the transaction decides how to handle them.
//!
//! Transactional keys are routed by their encoding. Stores and placement report encoded bounds; the
//! client decodes them into plain keys, which sort in the same order.

use bytes::Bytes;
use tinykv_keys::memcomparable;
use tinykv_proto::{archive, backup, errorpb, kvrpcpb, metapb};

use super::Ask;
use crate::retry::Access;

/// The prefix of the error message for a lost pessimistic lock. TiKV's protocol has no field for
/// it.
pub(crate) const LOCK_LOST: &str = "PessimisticLock";

/// A substring of the error message for a transaction that started before the safe point.
pub(crate) const TOO_OLD: &str = "safe point";

/// Returns the reason if the store rejected a prewrite without examining its keys, for example for
/// a missing grant. Such a rejection proves nothing about earlier attempts, so it fails the call
/// instead of counting as a response.
fn refusal_of_call(errors: &[kvrpcpb::KeyError]) -> Option<String> {
    let text = &errors.first()?.abort;
    super::ask::error_text(text)
        .filter(|text| !text.starts_with(LOCK_LOST) && !text.contains(TOO_OLD))
}

macro_rules! ask {
    ($($request:ident => $response:ident $([$errors:ident])? $({$left:ident})?),* $(,)?) => {$(
        impl Ask for kvrpcpb::$request {
            type Response = kvrpcpb::$response;

            const ACCESS: Access = Access::Read;

            fn set_context(&mut self, context: kvrpcpb::Context) {
                let own = self.context.take().unwrap_or_default();
                self.context = Some(kvrpcpb::Context {
                    api_version: own.api_version,
                    resolved_locks: own.resolved_locks,
                    committed_locks: own.committed_locks,
                    ..context
                });
            }

            fn region_error(response: &mut Self::Response) -> Option<errorpb::Error> {
                response.region_error.take().map(decode_error)
            }

            fn refusal(_response: &Self::Response) -> Option<String> {
                None$(.or(refusal_of_call(&_response.$errors)))?
            }

            $(
                fn keys_left(response: &Self::Response) -> usize {
                    response.$left as usize
                }
            )?
        }
    )*};
}

ask!(
    GetRequest => GetResponse,
    BatchGetRequest => BatchGetResponse {keys_left},
    ScanRequest => ScanResponse,
    PrewriteRequest => PrewriteResponse [errors],
    CommitRequest => CommitResponse,
    BatchRollbackRequest => BatchRollbackResponse,
    TxnHeartBeatRequest => TxnHeartBeatResponse,
    CheckTxnStatusRequest => CheckTxnStatusResponse,
    CheckSecondaryLocksRequest => CheckSecondaryLocksResponse,
    PessimisticLockRequest => PessimisticLockResponse,
    PessimisticRollbackRequest => PessimisticRollbackResponse,
    ScanLockRequest => ScanLockResponse,
    ResolveLockRequest => ResolveLockResponse,
    DeleteRangeRequest => DeleteRangeResponse,
);

/// Backup requests are also safe to retry, and their errors also have encoded bounds.
macro_rules! ask_for_backup {
    ($package:ident: $($request:ident => $response:ident),*) => {$(
        impl Ask for $package::$request {
            type Response = $package::$response;
            const ACCESS: Access = Access::Read;

            fn set_context(&mut self, context: kvrpcpb::Context) {
                self.context = Some(context);
            }

            fn region_error(response: &mut Self::Response) -> Option<errorpb::Error> {
                response.region_error.take().map(decode_error)
            }

            fn refusal(response: &Self::Response) -> Option<String> {
                super::ask::error_text(&response.error)
            }
        }
    )*};
}

ask_for_backup!(backup:
    ExportRegionRequest => ExportRegionResponse,
    RestoreFileRequest => RestoreFileResponse,
    RemoveOthersRequest => RemoveOthersResponse
);
ask_for_backup!(archive: ArchiveRequest => ArchiveResponse);

/// Decodes a region's bounds into plain keys.
pub fn decode_bounds(region: metapb::Region) -> metapb::Region {
    let plain = |bound: Bytes| match memcomparable::decode(&bound) {
        Some(key) => Bytes::from(key),
        None => bound,
    };
    metapb::Region {
        start_key: plain(region.start_key),
        end_key: plain(region.end_key),
        ..region
    }
}

/// Decodes the bounds of the regions in an error.
pub(crate) fn decode_error(mut error: errorpb::Error) -> errorpb::Error {
    if let Some(changed) = &mut error.epoch_not_match {
        let regions = std::mem::take(&mut changed.current_regions);
        changed.current_regions = regions.into_iter().map(decode_bounds).collect();
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_bounds_in_errors_are_decoded() {
        let encoded = |key: &str| Bytes::from(memcomparable::encode(key.as_bytes()));
        let region = metapb::Region {
            start_key: encoded("a key of more than eight bytes"),
            end_key: Bytes::new(),
            ..metapb::Region::default()
        };
        let error = errorpb::Error {
            epoch_not_match: Some(errorpb::EpochNotMatch {
                current_regions: vec![region],
            }),
            ..errorpb::Error::default()
        };
        let mut response = kvrpcpb::GetResponse {
            region_error: Some(error),
            ..kvrpcpb::GetResponse::default()
        };
        let error = kvrpcpb::GetRequest::region_error(&mut response).expect("an error");
        let region = &error
            .epoch_not_match
            .expect("it says which")
            .current_regions[0];
        assert_eq!(region.start_key, "a key of more than eight bytes");
        assert_eq!(region.end_key, "", "no end stays no end");
    }

    #[test]
    fn set_context_preserves_resolved_locks() {
        let mut request = kvrpcpb::GetRequest {
            context: Some(kvrpcpb::Context {
                resolved_locks: vec![7],
                ..kvrpcpb::Context::default()
            }),
            ..kvrpcpb::GetRequest::default()
        };
        request.set_context(kvrpcpb::Context {
            region_id: 5,
            ..kvrpcpb::Context::default()
        });
        let context = request.context.expect("just set");
        assert_eq!((context.region_id, context.resolved_locks), (5, vec![7]));
    }
}
