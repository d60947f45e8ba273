//! Executes one call from a `BatchCommands` stream.

use std::time::Duration;

use futures::TryFutureExt;
use tinykv_proto::tikvpb::batch_commands_request::request::Cmd as Asked;
use tinykv_proto::tikvpb::batch_commands_response::response::Cmd as Answer;
use tinykv_proto::{errorpb, kvrpcpb, tikvpb as pb};
use tonic::Code;

use crate::process::services::Services;
use crate::serve::ErrorFields;
use crate::serve::call::Call;

/// Maximum delay that an `Empty` call may request.
const DELAY_MAX: Duration = Duration::from_secs(10);

impl Services {
    /// Executes one call and returns a response of the same type, or `None` if there is no call.
    pub(super) async fn execute(&self, asked: Asked) -> Option<Answer> {
        Some(match asked {
            Asked::Get(request) => Answer::Get(self.respond_on_stream(request).await),
            Asked::Scan(request) => Answer::Scan(self.respond_on_stream(request).await),
            Asked::Prewrite(request) => Answer::Prewrite(self.respond_on_stream(request).await),
            Asked::Commit(request) => Answer::Commit(self.respond_on_stream(request).await),
            Asked::BatchGet(request) => Answer::BatchGet(self.respond_on_stream(request).await),
            Asked::BatchRollback(request) => {
                Answer::BatchRollback(self.respond_on_stream(request).await)
            }
            Asked::TxnHeartBeat(request) => {
                Answer::TxnHeartBeat(self.respond_on_stream(request).await)
            }
            Asked::CheckTxnStatus(request) => {
                Answer::CheckTxnStatus(self.respond_on_stream(request).await)
            }
            Asked::Cleanup(request) => Answer::Cleanup(self.respond_on_stream(request).await),
            Asked::CheckSecondaryLocks(request) => {
                Answer::CheckSecondaryLocks(self.respond_on_stream(request).await)
            }
            Asked::PessimisticLock(request) => {
                Answer::PessimisticLock(self.respond_on_stream(request).await)
            }
            Asked::PessimisticRollback(request) => {
                Answer::PessimisticRollback(self.respond_on_stream(request).await)
            }
            Asked::ScanLock(request) => Answer::ScanLock(self.respond_on_stream(request).await),
            Asked::ResolveLock(request) => {
                Answer::ResolveLock(self.respond_on_stream(request).await)
            }
            Asked::DeleteRange(request) => {
                Answer::DeleteRange(self.respond_on_stream(request).await)
            }
            Asked::RawGet(request) => Answer::RawGet(self.respond_on_stream(request).await),
            Asked::RawBatchGet(request) => {
                Answer::RawBatchGet(self.respond_on_stream(request).await)
            }
            Asked::RawPut(request) => Answer::RawPut(self.respond_on_stream(request).await),
            Asked::RawBatchPut(request) => {
                Answer::RawBatchPut(self.respond_on_stream(request).await)
            }
            Asked::RawDelete(request) => Answer::RawDelete(self.respond_on_stream(request).await),
            Asked::RawBatchDelete(request) => {
                Answer::RawBatchDelete(self.respond_on_stream(request).await)
            }
            Asked::RawScan(request) => Answer::RawScan(self.respond_on_stream(request).await),
            Asked::RawDeleteRange(request) => {
                Answer::RawDeleteRange(self.respond_on_stream(request).await)
            }
            Asked::RawBatchScan(request) => {
                Answer::RawBatchScan(self.respond_on_stream(request).await)
            }
            Asked::Empty(request) => {
                let delay = Duration::from_millis(request.delay_time).min(DELAY_MAX);
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                let test_id = request.test_id;
                Answer::Empty(pb::BatchCommandsEmptyResponse { test_id })
            }
            other => return unserved(&other),
        })
    }

    /// Serves a call and converts a failure status, such as unreadable data, into an error in the
    /// response. A status would end the stream for all calls on it.
    ///
    /// The future is boxed, so that a get does not carry and copy the state of the largest call.
    fn respond_on_stream<C: Call>(&self, call: C) -> impl Future<Output = C::Response>
    where
        Services: AsRef<C::Service>,
    {
        Box::pin(self.answer(call)).unwrap_or_else(|status| {
            if matches!(
                status.code(),
                Code::PermissionDenied | Code::Unauthenticated
            ) {
                // Return no region error, because clients would retry the call.
                return C::Response::from(ErrorFields {
                    region_error: None,
                    text: status.message().to_owned(),
                });
            }
            C::Response::from(ErrorFields {
                region_error: Some(errorpb::Error {
                    message: status.message().to_owned(),
                    ..errorpb::Error::default()
                }),
                text: String::new(),
            })
        })
    }
}

/// The error text for an unsupported call. It is not sent as a region error, because clients retry
/// on region errors they do not recognize.
const UNSERVED: &str = "this store serves raw calls and transactions; this call is not served";

/// Builds the error response for an unsupported call, of the same type as the request.
fn unserved(asked: &Asked) -> Option<Answer> {
    let told = || kvrpcpb::KeyError {
        abort: UNSERVED.to_owned(),
        ..kvrpcpb::KeyError::default()
    };
    let error = pb::UnservedResponse {
        region_error: None,
        error: Some(told()),
    };
    let pairs = || pb::UnservedPairsResponse {
        pairs: vec![kvrpcpb::KvPair {
            error: Some(told()),
            ..kvrpcpb::KvPair::default()
        }],
    };
    let text = || pb::UnservedTextResponse {
        error: UNSERVED.to_owned(),
    };
    Some(match asked {
        Asked::Import(_) => Answer::Import(text()),
        Asked::Gc(_) => Answer::Gc(error),
        Asked::Coprocessor(_) => Answer::Coprocessor(pb::UnservedCoprocessorResponse {
            other_error: UNSERVED.to_owned(),
        }),
        Asked::RawCoprocessor(_) => Answer::RawCoprocessor(text()),
        Asked::FlashbackToVersion(_) => Answer::FlashbackToVersion(text()),
        Asked::PrepareFlashbackToVersion(_) => Answer::PrepareFlashbackToVersion(text()),
        Asked::Flush(_) => Answer::Flush(error),
        Asked::BufferBatchGet(_) => Answer::BufferBatchGet(pairs()),
        Asked::GetHealthFeedback(_) => Answer::GetHealthFeedback(pb::UnservedResponse {
            region_error: Some(errorpb::Error {
                message: UNSERVED.to_owned(),
                ..errorpb::Error::default()
            }),
            error: None,
        }),
        Asked::BroadcastTxnStatus(_) => Answer::BroadcastTxnStatus(error),
        Asked::Get(_)
        | Asked::Scan(_)
        | Asked::Prewrite(_)
        | Asked::Commit(_)
        | Asked::BatchGet(_)
        | Asked::BatchRollback(_)
        | Asked::TxnHeartBeat(_)
        | Asked::CheckTxnStatus(_)
        | Asked::Cleanup(_)
        | Asked::CheckSecondaryLocks(_)
        | Asked::PessimisticLock(_)
        | Asked::PessimisticRollback(_)
        | Asked::ScanLock(_)
        | Asked::ResolveLock(_)
        | Asked::DeleteRange(_)
        | Asked::RawGet(_)
        | Asked::RawBatchGet(_)
        | Asked::RawPut(_)
        | Asked::RawBatchPut(_)
        | Asked::RawDelete(_)
        | Asked::RawBatchDelete(_)
        | Asked::RawScan(_)
        | Asked::RawDeleteRange(_)
        | Asked::RawBatchScan(_)
        | Asked::Empty(_) => return None,
    })
}
