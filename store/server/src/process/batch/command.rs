//! Executes one call from a `BatchCommands` stream.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, ready};
use tinykv_proto::tikvpb::batch_commands_request::request::Cmd as Asked;
use tinykv_proto::tikvpb::batch_commands_response::Response;
use tinykv_proto::tikvpb::batch_commands_response::response::Cmd as Answer;
use tinykv_proto::{errorpb, kvrpcpb, tikvpb as pb};
use tonic::{Code, Status};

use crate::process::services::Services;
use crate::serve::admission::Overload;
use crate::serve::call::{self, Call, Service};
use crate::serve::{ErrorFields, ServeError};

/// Maximum delay that an `Empty` call may request.
const DELAY_MAX: Duration = Duration::from_secs(10);

/// The context of one call on a stream.
pub(super) struct StreamCall {
    pub(super) services: Arc<Services>,
    pub(super) received_at: Duration,
    /// The stream's running calls when this one was started.
    pub(super) calls_ahead: usize,
}

impl StreamCall {
    /// Executes one call and returns a response of the same type.
    pub(super) fn execute(self, asked: Asked) -> BoxFuture<'static, Box<Response>> {
        match asked {
            Asked::Get(request) => self.respond_on_stream(request, Answer::Get),
            Asked::Scan(request) => self.respond_on_stream(request, Answer::Scan),
            Asked::Prewrite(request) => self.respond_on_stream(request, Answer::Prewrite),
            Asked::Commit(request) => self.respond_on_stream(request, Answer::Commit),
            Asked::BatchGet(request) => self.respond_on_stream(request, Answer::BatchGet),
            Asked::BatchRollback(request) => self.respond_on_stream(request, Answer::BatchRollback),
            Asked::TxnHeartBeat(request) => self.respond_on_stream(request, Answer::TxnHeartBeat),
            Asked::CheckTxnStatus(request) => {
                self.respond_on_stream(request, Answer::CheckTxnStatus)
            }
            Asked::Cleanup(request) => self.respond_on_stream(request, Answer::Cleanup),
            Asked::CheckSecondaryLocks(request) => {
                self.respond_on_stream(request, Answer::CheckSecondaryLocks)
            }
            Asked::PessimisticLock(request) => {
                self.respond_on_stream(request, Answer::PessimisticLock)
            }
            Asked::PessimisticRollback(request) => {
                self.respond_on_stream(request, Answer::PessimisticRollback)
            }
            Asked::ScanLock(request) => self.respond_on_stream(request, Answer::ScanLock),
            Asked::ResolveLock(request) => self.respond_on_stream(request, Answer::ResolveLock),
            Asked::DeleteRange(request) => self.respond_on_stream(request, Answer::DeleteRange),
            Asked::RawGet(request) => self.respond_on_stream(request, Answer::RawGet),
            Asked::RawBatchGet(request) => self.respond_on_stream(request, Answer::RawBatchGet),
            Asked::RawPut(request) => self.respond_on_stream(request, Answer::RawPut),
            Asked::RawBatchPut(request) => self.respond_on_stream(request, Answer::RawBatchPut),
            Asked::RawDelete(request) => self.respond_on_stream(request, Answer::RawDelete),
            Asked::RawBatchDelete(request) => {
                self.respond_on_stream(request, Answer::RawBatchDelete)
            }
            Asked::RawScan(request) => self.respond_on_stream(request, Answer::RawScan),
            Asked::RawDeleteRange(request) => {
                self.respond_on_stream(request, Answer::RawDeleteRange)
            }
            Asked::RawBatchScan(request) => self.respond_on_stream(request, Answer::RawBatchScan),
            Asked::RawUnits(request) => self.respond_on_stream(request, Answer::RawUnits),
            Asked::RawLocking(request) => self.respond_on_stream(request, Answer::RawLocking),
            Asked::RawReadStored(request) => self.respond_on_stream(request, Answer::RawReadStored),
            Asked::RawValidate(request) => self.respond_on_stream(request, Answer::RawValidate),
            Asked::Empty(request) => Box::pin(async move {
                let delay = Duration::from_millis(request.delay_time).min(DELAY_MAX);
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                let test_id = request.test_id;
                boxed(Answer::Empty(pb::BatchCommandsEmptyResponse {
                    test_id,
                    serves_units: true,
                    serves_stamps: true,
                }))
            }),
            other => ready(Box::new(Response {
                cmd: unsupported_response(&other),
            }))
            .boxed(),
        }
    }

    /// Serves a call and converts a failure status, such as unreadable data, into an error in the
    /// response. A status would end the stream for all calls on it.
    ///
    /// The future is boxed, so that a get does not carry and copy the state of the largest call.
    fn respond_on_stream<C: Call + Send + 'static>(
        self,
        call: C,
        wrap: impl FnOnce(C::Response) -> Answer + Send + 'static,
    ) -> BoxFuture<'static, Box<Response>>
    where
        Services: AsRef<C::Service>,
    {
        Box::pin(async move {
            let response = if self.is_overload(call.context()) {
                ServeError::from(Overload::StreamBacklog)
                    .into_fields(call.key_view())
                    .map(C::Response::from)
            } else {
                self.services.answer(call).await
            };
            boxed(wrap(
                response.unwrap_or_else(|status| error_fields(&status).into()),
            ))
        })
    }

    fn is_overload(&self, context: Option<&kvrpcpb::Context>) -> bool {
        let (shared, at) = (&self.services.calls().shared, self.received_at);
        // Most calls need not read the clock.
        shared.admission.backlog.is_backlog(self.calls_ahead) && {
            let mut wait = shared
                .admission
                .backlog
                .begin(at, at + call::timeout(context));
            wait.observe(0, self.calls_ahead);
            wait.is_overload(shared.platform.now())
        }
    }
}

fn boxed(answer: Answer) -> Box<Response> {
    Box::new(Response { cmd: Some(answer) })
}

fn error_fields(status: &Status) -> ErrorFields {
    let message = status.message().to_owned();
    match status.code() {
        // Return no region error, because clients would retry the call.
        Code::PermissionDenied | Code::Unauthenticated => ErrorFields {
            region_error: None,
            text: message,
        },
        _ => ErrorFields {
            region_error: Some(errorpb::Error {
                message,
                ..errorpb::Error::default()
            }),
            text: String::new(),
        },
    }
}

/// The error text for an unsupported call. It is not sent as a region error, because clients retry
/// on region errors they do not recognize.
const UNSUPPORTED: &str = "this store serves raw calls and transactions; this call is not served";

/// Builds the error response for an unsupported call, of the same type as the request.
fn unsupported_response(asked: &Asked) -> Option<Answer> {
    let told = || kvrpcpb::KeyError {
        abort: UNSUPPORTED.to_owned(),
        ..kvrpcpb::KeyError::default()
    };
    let error = pb::UnservedResponse {
        region_error: None,
        error: Some(told()),
    };
    let pairs = || pb::UnservedPairsResponse {
        pairs: vec![kvrpcpb::KvPair {
            error: Some(Box::new(told())),
            ..kvrpcpb::KvPair::default()
        }],
    };
    let text = || pb::UnservedTextResponse {
        error: UNSUPPORTED.to_owned(),
    };
    Some(match asked {
        Asked::Import(_) => Answer::Import(text()),
        Asked::Gc(_) => Answer::Gc(error),
        Asked::Coprocessor(_) => Answer::Coprocessor(pb::UnservedCoprocessorResponse {
            other_error: UNSUPPORTED.to_owned(),
        }),
        Asked::RawCoprocessor(_) => Answer::RawCoprocessor(text()),
        Asked::FlashbackToVersion(_) => Answer::FlashbackToVersion(text()),
        Asked::PrepareFlashbackToVersion(_) => Answer::PrepareFlashbackToVersion(text()),
        Asked::Flush(_) => Answer::Flush(error),
        Asked::BufferBatchGet(_) => Answer::BufferBatchGet(pairs()),
        Asked::GetHealthFeedback(_) => Answer::GetHealthFeedback(pb::UnservedResponse {
            region_error: Some(errorpb::Error {
                message: UNSUPPORTED.to_owned(),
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
        | Asked::RawUnits(_)
        | Asked::RawLocking(_)
        | Asked::RawReadStored(_)
        | Asked::RawValidate(_)
        | Asked::Empty(_) => return None,
    })
}
