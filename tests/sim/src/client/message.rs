//! Messages between clients and stores. Each is a wire protocol message, encoded and decoded on
//! every hop, with a mark that identifies its client and call.

use std::any::Any;

use bytes::Bytes;
use prost::Message;
use tinykv_client::retry::{Access, Failure};
use tinykv_client::wire::{self, Ask};
use tinykv_proto::{archive, backup, feed, kvrpcpb, store};
use tinykv_store::process::services::Services;
use tinykv_store::serve::call;
use tonic::Status;

/// The response to a step of a moment that the store refuses permanently. It is not a valid message.
pub(crate) const MOMENT_REFUSED: &[u8] = &[u8::MAX];

/// An encoded request to a store, or its encoded response.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) mark: AttemptId,
    pub(crate) method: Method,
    pub(crate) bytes: Bytes,
}

/// The client, call and attempt that a request belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AttemptId {
    pub(crate) client: usize,
    /// The id of the client's call. All attempts of a call request the same operation.
    pub(crate) call: u64,
    /// Sequence number of the client's attempt. Responses to earlier attempts are ignored.
    pub(crate) attempt: u64,
}

macro_rules! methods {
    ($($name:ident: $request:ty),* $(,)?) => {
        /// The kind of a request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Method {
            /// A step of a cluster's snapshot. It names no region, and its failure is an empty response.
            Moment,
            $($name),*
        }

        /// A decoded request to a store.
        #[derive(Clone, Debug)]
        pub(crate) enum Asked {
            $($name($request)),*
        }

        $(impl From<$request> for Asked {
            fn from(request: $request) -> Asked {
                Asked::$name(request)
            }
        })*

        impl Method {
            /// Returns whether the request reads or writes, which determines whether it may be
            /// resent.
            pub(crate) fn access(self) -> Access {
                match self {
                    Method::Moment => Access::Read,
                    $(Method::$name => <$request as Ask>::ACCESS),*
                }
            }

            /// Serves an encoded request with the production store code, and returns the encoded
            /// response.
            pub(crate) async fn serve(
                self,
                services: &Services,
                bytes: Bytes,
            ) -> Result<Bytes, Status> {
                match self {
                    Method::Moment => {
                        let request = Message::decode(bytes).expect("a valid request");
                        Ok(match services.moment(request).await {
                            Ok(response) => response.encode_length_delimited_to_vec().into(),
                            Err(status) if status.code() == tonic::Code::FailedPrecondition => {
                                Bytes::from_static(MOMENT_REFUSED)
                            }
                            Err(_) => Bytes::new(),
                        })
                    }
                    $(Method::$name => {
                        let decoded = <$request>::decode(bytes);
                        let request = decoded.expect("what was encoded can be decoded");
                        let response = services.answer(request).await?;
                        Ok(Bytes::from(response.encode_to_vec()))
                    }),*
                }
            }

            /// Returns an encoded request with another cluster's id.
            pub(crate) fn for_cluster(self, cluster_id: u64, bytes: Bytes) -> Bytes {
                match self {
                    Method::Moment => bytes,
                    $(Method::$name => {
                        let mut request = <$request>::decode(bytes).expect("a valid request");
                        let context = call::Message::context(&request).cloned().unwrap_or_default();
                        request.set_context(kvrpcpb::Context { cluster_id, ..context });
                        request.encode_to_vec().into()
                    }),*
                }
            }

            /// Decodes a response and classifies it as the production client does.
            pub(crate) fn verdict(self, bytes: &Bytes) -> Result<Box<dyn Any + Send>, Failure> {
                match self {
                    Method::Moment => unreachable!("no client sends it"),
                    $(Method::$name => {
                        let decoded = <$request as Ask>::Response::decode(bytes.clone());
                        let response = decoded.expect("what was encoded can be decoded");
                        wire::verdict::<$request>(response).map(|it| Box::new(it) as _)
                    }),*
                }
            }
        }

        impl Asked {
            /// Copies a request message of any type.
            pub(crate) fn from_any(request: &dyn Any) -> Asked {
                $(if let Some(request) = request.downcast_ref::<$request>() {
                    return Asked::$name(request.clone());
                })*
                panic!("the simulator lacks the method of a request")
            }

            /// Returns the id that the shipped client has given to the request's call.
            pub(super) fn call_id(&self) -> u64 {
                let context = match self {
                    $(Asked::$name(request) => call::Message::context(request)),*
                };
                context.map_or(0, |it| it.task_id)
            }

            pub(super) fn method(&self) -> Method {
                match self {
                    $(Asked::$name(_) => Method::$name),*
                }
            }

            /// Encodes the request as a packet for the region named in `context`.
            pub(crate) fn packet(self, mark: AttemptId, context: kvrpcpb::Context) -> Packet {
                let method = self.method();
                let bytes = match self {
                    $(Asked::$name(mut request) => {
                        request.set_context(context);
                        Bytes::from(request.encode_to_vec())
                    }),*
                };
                Packet { mark, method, bytes }
            }
        }
    };
}

methods!(
    Get: kvrpcpb::RawGetRequest,
    Put: kvrpcpb::RawPutRequest,
    Delete: kvrpcpb::RawDeleteRequest,
    Swap: kvrpcpb::RawCasRequest,
    Append: store::RawAppendRequest,
    Increment: store::RawIncrementRequest,
    Scan: kvrpcpb::RawScanRequest,
    BatchGet: kvrpcpb::RawBatchGetRequest,
    BatchPut: kvrpcpb::RawBatchPutRequest,
    DeleteRange: kvrpcpb::RawDeleteRangeRequest,
    Together: store::RawWriteRequest,
    Transact: store::RawTransactRequest,
    Locking: store::RawLockingRequest,
    ReadStored: store::RawReadStoredRequest,
    Validate: store::RawValidateRequest,
    Units: store::RawUnitsRequest,
    TransactionGet: kvrpcpb::GetRequest,
    TransactionScan: kvrpcpb::ScanRequest,
    Prewrite: kvrpcpb::PrewriteRequest,
    Commit: kvrpcpb::CommitRequest,
    CheckTxnStatus: kvrpcpb::CheckTxnStatusRequest,
    CheckSecondaries: kvrpcpb::CheckSecondaryLocksRequest,
    Heartbeat: kvrpcpb::TxnHeartBeatRequest,
    BatchRollback: kvrpcpb::BatchRollbackRequest,
    ScanLock: kvrpcpb::ScanLockRequest,
    PessimisticRollback: kvrpcpb::PessimisticRollbackRequest,
    PessimisticLock: kvrpcpb::PessimisticLockRequest,
    ResolveLock: kvrpcpb::ResolveLockRequest,
    Remove: store::RawRemoveRequest,
    Expire: store::RawExpireRequest,
    Destroy: kvrpcpb::DeleteRangeRequest,
    Feed: feed::ReadFeedRequest,
    Export: backup::ExportRegionRequest,
    Restore: backup::RestoreFileRequest,
    RemoveOthers: backup::RemoveOthersRequest,
    Archive: archive::ArchiveRequest,
    TransactionBatchGet: kvrpcpb::BatchGetRequest,
);
