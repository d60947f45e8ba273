//! Messages between clients and stores. Each is a wire protocol message, encoded and decoded on
//! every hop, with a mark that identifies its client and call.

use bytes::Bytes;
use prost::Message;
use tinykv_client::retry::{Access, Failure};
use tinykv_client::wire::{self, Ask};
use tinykv_proto::{backup, feed, kvrpcpb, store};
use tinykv_store::process::services::Services;
use tinykv_store::serve::call;
use tonic::Status;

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
    /// Sequence number of the client's call. All attempts of a call request the same operation.
    pub(crate) call: u64,
    /// Sequence number of the client's attempt. Responses to earlier attempts are ignored.
    pub(crate) attempt: u64,
}

macro_rules! methods {
    ($($name:ident: $request:ty => $told:expr),* $(,)?) => {
        /// The kind of a request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Method {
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
                    $(Method::$name => {
                        let mut request = <$request>::decode(bytes).expect("a valid request");
                        let context = call::Message::context(&request).cloned().unwrap_or_default();
                        request.set_context(kvrpcpb::Context { cluster_id, ..context });
                        request.encode_to_vec().into()
                    }),*
                }
            }

            /// Decodes a response and classifies it as the production client does.
            pub(crate) fn verdict(self, bytes: &Bytes) -> Result<StoreResponse, Failure> {
                match self {
                    $(Method::$name => {
                        let decoded = <$request as Ask>::Response::decode(bytes.clone());
                        let response = decoded.expect("what was encoded can be decoded");
                        wire::verdict::<$request>(response).map($told)
                    }),*
                }
            }
        }

        impl Asked {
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
    Get: kvrpcpb::RawGetRequest => StoreResponse::Get,
    Put: kvrpcpb::RawPutRequest => |_| StoreResponse::Done,
    Delete: kvrpcpb::RawDeleteRequest => |_| StoreResponse::Done,
    Swap: kvrpcpb::RawCasRequest => StoreResponse::Swap,
    Append: store::RawAppendRequest => StoreResponse::Append,
    Increment: store::RawIncrementRequest => StoreResponse::Increment,
    Scan: kvrpcpb::RawScanRequest => StoreResponse::Scan,
    BatchGet: kvrpcpb::RawBatchGetRequest => StoreResponse::BatchGet,
    BatchPut: kvrpcpb::RawBatchPutRequest => |_| StoreResponse::Done,
    DeleteRange: kvrpcpb::RawDeleteRangeRequest => StoreResponse::DeleteRange,
    Together: store::RawWriteRequest => |it| StoreResponse::Together(it.outcome),
    // The callers of these methods decode the responses themselves.
    Locking: store::RawLockingRequest => |_| StoreResponse::Done,
    Units: store::RawUnitsRequest => |_| StoreResponse::Done,
    TransactionGet: kvrpcpb::GetRequest => |_| StoreResponse::Done,
    TransactionScan: kvrpcpb::ScanRequest => |_| StoreResponse::Done,
    Prewrite: kvrpcpb::PrewriteRequest => |_| StoreResponse::Done,
    Commit: kvrpcpb::CommitRequest => |_| StoreResponse::Done,
    CheckTxnStatus: kvrpcpb::CheckTxnStatusRequest => |_| StoreResponse::Done,
    CheckSecondaries: kvrpcpb::CheckSecondaryLocksRequest => |_| StoreResponse::Done,
    Heartbeat: kvrpcpb::TxnHeartBeatRequest => |_| StoreResponse::Done,
    BatchRollback: kvrpcpb::BatchRollbackRequest => |_| StoreResponse::Done,
    ScanLock: kvrpcpb::ScanLockRequest => |_| StoreResponse::Done,
    PessimisticRollback: kvrpcpb::PessimisticRollbackRequest => |_| StoreResponse::Done,
    PessimisticLock: kvrpcpb::PessimisticLockRequest => |_| StoreResponse::Done,
    ResolveLock: kvrpcpb::ResolveLockRequest => |_| StoreResponse::Done,
    Remove: store::RawRemoveRequest => |_| StoreResponse::Done,
    Expire: store::RawExpireRequest => |_| StoreResponse::Done,
    Destroy: kvrpcpb::DeleteRangeRequest => |_| StoreResponse::Done,
    Feed: feed::ReadFeedRequest => |_| StoreResponse::Done,
    Export: backup::ExportRegionRequest => |_| StoreResponse::Done,
    Restore: backup::RestoreFileRequest => |_| StoreResponse::Done,
);

/// A store's successful response.
#[derive(Clone, Debug)]
pub(crate) enum StoreResponse {
    /// The request succeeded and returns no data.
    Done,
    Get(kvrpcpb::RawGetResponse),
    Swap(kvrpcpb::RawCasResponse),
    Append(store::RawAppendResponse),
    Increment(store::RawIncrementResponse),
    Scan(kvrpcpb::RawScanResponse),
    BatchGet(kvrpcpb::RawBatchGetResponse),
    DeleteRange(kvrpcpb::RawDeleteRangeResponse),
    Together(Bytes),
}
