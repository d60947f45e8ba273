//! The RPC method of each request that this client sends to stores.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tinykv_proto::store::store_client::StoreClient;
use tinykv_proto::tikvpb::batch_commands_request::request::Cmd as Asked;
use tinykv_proto::tikvpb::batch_commands_response::response::Cmd as Answer;
use tinykv_proto::tikvpb::tikv_client::TikvClient;
use tinykv_proto::{feed, kvrpcpb, store};
use tinykv_tls::Channel;
use tonic::{Request, Response, Status};

use super::Driver;
use super::batch_stream::OpenStream;
use super::messages::MessagesOf;
use crate::ReadFrom;
use crate::error::Error;
use crate::retry::{Access, Target};
use crate::route_fallback::{DirectStore, OwnStore};
use crate::routing::{Point, Route, StoreId};
use crate::wire::Ask;

/// Maximum size of a response, in bytes. Only a whole Redis collection comes close to it.
pub(super) const RESPONSE_BYTES_MAX: usize = 2 << 30;

/// Builds the request of one attempt for its target.
pub(crate) type MakeRequest<'a, R> = &'a mut (dyn FnMut(&Target) -> Result<R, Error> + Send);

/// A call in progress. It resolves to the response and the route on which it was served.
pub(crate) type CallFuture<'a, T> = BoxFuture<'a, Result<(Box<T>, Arc<Route>), Error>>;

/// A request that can be sent.
pub(crate) trait Rpc: Ask {
    /// The request's [kind](tinykv_proto::batch) on a batch stream, if it can be sent on one.
    const KIND: Option<u32> = None;

    /// Makes a call with all its attempts.
    ///
    /// The implementations are not generic and box their future, so a call is compiled in this
    /// crate, with its optimisation level. A generic function would be compiled for each caller, in
    /// the caller's crate.
    fn drive<'a>(
        driver: &'a Driver,
        access: Access,
        from: ReadFrom,
        point: Point,
        deadline: Duration,
        request: MakeRequest<'a, Self>,
    ) -> CallFuture<'a, Self::Response>
    where
        Self: Sized;

    /// Sends the request as a unary call.
    fn unary(
        channel: Channel,
        request: Request<Self>,
    ) -> impl Future<Output = Result<Response<Self::Response>, Status>> + Send
    where
        Self: Sized;

    /// Sends the request to the gRPC service of the store in this process.
    fn within(
        store: OwnStore,
        request: Request<Self>,
    ) -> impl Future<Output = Result<Response<Self::Response>, Status>> + Send
    where
        Self: Sized;

    /// Passes the request to its handler in this process.
    fn direct(
        store: &DirectStore,
        request: Request<Self>,
    ) -> BoxFuture<'_, Result<Response<Self::Response>, Status>>
    where
        Self: Sized;

    /// Converts the request into a command for the simulator, or returns it unchanged if it has no such
    /// form.
    fn into_command(self) -> Result<Asked, Self>
    where
        Self: Sized,
    {
        Err(self)
    }

    /// Extracts the response from the result of that command, if it has the matching type.
    fn from_command(_answer: Answer) -> Option<Self::Response> {
        None
    }
}

impl Driver {
    /// Sends Redis commands. Once started, a read may outlast `deadline` by `overtime`. A short call may
    /// share a stream.
    pub(crate) async fn call_units(
        &self,
        access: Access,
        is_short: bool,
        point: Point,
        deadline: Duration,
        overtime: Duration,
        request: MakeRequest<'_, store::RawUnitsRequest>,
    ) -> Result<store::RawUnitsResponse, Error> {
        let mut messages = MessagesOf::new(request, (access == Access::Read).then_some(overtime));
        messages.may_share = if is_short {
            OpenStream::serves_units
        } else {
            |_| false
        };
        self.call_traced("raw_units", access, point, deadline, &mut messages)
            .await?;
        Ok(*messages.into_response())
    }

    /// Validates stamps at the replica on `store`, which has made them. If that replica cannot serve the call,
    /// the leader does, and reports the stamps of another store as changed.
    pub(crate) async fn validate_at(
        &self,
        store: StoreId,
        point: Point,
        deadline: Duration,
        request: &store::RawValidateRequest,
    ) -> Result<store::RawValidateResponse, Error> {
        let mut request = |_: &Target| Ok(request.clone());
        let mut messages = MessagesOf::new(&mut request, Some(Duration::ZERO));
        messages.may_share = OpenStream::serves_stamps;
        messages.replica = Some(store);
        self.call_traced("raw_validate", Access::Read, point, deadline, &mut messages)
            .await?;
        Ok(*messages.into_response())
    }
}

macro_rules! rpc {
    (@handlers $store:ident, TikvClient) => { $store.tikv };
    (@handlers $store:ident, StoreClient) => { $store.store };
    // These wait at the store until shortly before their deadline.
    (@overtime kv_pessimistic_lock) => { None };
    (@overtime raw_locking) => { None };
    (@overtime raw_units) => { None };
    (@overtime read_feed) => { None };
    (@overtime $method:ident) => { Some(Duration::ZERO) };
    // Waits and fetches are long. The short calls go through `Driver::call_units`.
    (@may_share raw_units) => { |_| false };
    (@may_share raw_locking) => { OpenStream::serves_stamps };
    (@may_share raw_read_stored) => { OpenStream::serves_stamps };
    (@may_share raw_validate) => { OpenStream::serves_stamps };
    (@may_share $method:ident) => { |_| true };
    ($request:ty, $client:ident.$method:ident $(, command: $command:ident = $kind:literal)?) => {
        impl Rpc for $request {
            fn drive<'a>(
                driver: &'a Driver,
                access: Access,
                from: ReadFrom,
                point: Point,
                deadline: Duration,
                request: MakeRequest<'a, Self>,
            ) -> CallFuture<'a, Self::Response> {
                Box::pin(async move {
                    let mut messages = MessagesOf::new(request, rpc!(@overtime $method));
                    messages.read_from = from;
                    messages.may_share = rpc!(@may_share $method);
                    let name = stringify!($method);
                    let route = driver.call_traced(name, access, point, deadline, &mut messages).await?;
                    Ok((messages.into_response(), route))
                })
            }

            async fn unary(
                channel: Channel,
                request: Request<Self>,
            ) -> Result<Response<Self::Response>, Status> {
                let mut client =
                    $client::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
                client.$method(request).await
            }

            async fn within(
                store: OwnStore,
                request: Request<Self>,
            ) -> Result<Response<Self::Response>, Status> {
                let mut client = $client::new(store).max_decoding_message_size(RESPONSE_BYTES_MAX);
                client.$method(request).await
            }

            fn direct(
                store: &DirectStore,
                request: Request<Self>,
            ) -> BoxFuture<'_, Result<Response<Self::Response>, Status>> {
                rpc!(@handlers store, $client).$method(request)
            }

            $(
                const KIND: Option<u32> = Some($kind);

                fn into_command(self) -> Result<Asked, Self> {
                    Ok(Asked::$command(self))
                }

                fn from_command(answer: Answer) -> Option<Self::Response> {
                    match answer {
                        Answer::$command(response) => Some(response),
                        _ => None,
                    }
                }
            )?
        }
    };
}

rpc!(kvrpcpb::RawGetRequest, TikvClient.raw_get, command: RawGet = 13);
rpc!(kvrpcpb::RawBatchGetRequest, TikvClient.raw_batch_get, command: RawBatchGet = 14);
rpc!(kvrpcpb::RawScanRequest, TikvClient.raw_scan, command: RawScan = 19);
rpc!(store::RawCountRequest, StoreClient.raw_count);
rpc!(kvrpcpb::RawPutRequest, TikvClient.raw_put, command: RawPut = 15);
rpc!(kvrpcpb::RawBatchPutRequest, TikvClient.raw_batch_put, command: RawBatchPut = 16);
rpc!(kvrpcpb::RawDeleteRequest, TikvClient.raw_delete, command: RawDelete = 17);
rpc!(kvrpcpb::RawBatchDeleteRequest, TikvClient.raw_batch_delete, command: RawBatchDelete = 18);
rpc!(kvrpcpb::RawDeleteRangeRequest, TikvClient.raw_delete_range, command: RawDeleteRange = 20);
rpc!(kvrpcpb::RawCasRequest, TikvClient.raw_compare_and_swap);
rpc!(kvrpcpb::RawChecksumRequest, TikvClient.raw_checksum);
rpc!(store::RawGetExpiryRequest, StoreClient.raw_get_expiry);
rpc!(store::RawIncrementRequest, StoreClient.raw_increment);
rpc!(store::RawAppendRequest, StoreClient.raw_append);
rpc!(store::RawPutIfRequest, StoreClient.raw_put_if);
rpc!(store::RawRemoveRequest, StoreClient.raw_remove);
rpc!(store::RawExpireRequest, StoreClient.raw_expire);
rpc!(store::RawTransactRequest, StoreClient.raw_transact);
rpc!(store::RawWriteRequest, StoreClient.raw_write);
rpc!(store::RawLockingRequest, StoreClient.raw_locking, command: RawLocking = 2001);
rpc!(store::RawReadStoredRequest, StoreClient.raw_read_stored, command: RawReadStored = 2002);
rpc!(store::RawValidateRequest, StoreClient.raw_validate, command: RawValidate = 2003);
rpc!(store::RawUnitsRequest, StoreClient.raw_units, command: RawUnits = 2000);
rpc!(feed::ReadFeedRequest, StoreClient.read_feed);
rpc!(kvrpcpb::GetRequest, TikvClient.kv_get, command: Get = 1);
rpc!(kvrpcpb::BatchGetRequest, TikvClient.kv_batch_get, command: BatchGet = 7);
rpc!(kvrpcpb::ScanRequest, TikvClient.kv_scan, command: Scan = 2);
rpc!(kvrpcpb::PrewriteRequest, TikvClient.kv_prewrite, command: Prewrite = 3);
rpc!(kvrpcpb::CommitRequest, TikvClient.kv_commit, command: Commit = 4);
rpc!(kvrpcpb::BatchRollbackRequest, TikvClient.kv_batch_rollback, command: BatchRollback = 8);
rpc!(kvrpcpb::TxnHeartBeatRequest, TikvClient.kv_txn_heart_beat, command: TxnHeartBeat = 26);
rpc!(kvrpcpb::CheckTxnStatusRequest, TikvClient.kv_check_txn_status, command: CheckTxnStatus = 25);
rpc!(kvrpcpb::CheckSecondaryLocksRequest, TikvClient.kv_check_secondary_locks, command: CheckSecondaryLocks = 33);
rpc!(kvrpcpb::PessimisticLockRequest, TikvClient.kv_pessimistic_lock, command: PessimisticLock = 23);
rpc!(kvrpcpb::PessimisticRollbackRequest, TikvClient.kv_pessimistic_rollback, command: PessimisticRollback = 24);
rpc!(kvrpcpb::ScanLockRequest, TikvClient.kv_scan_lock, command: ScanLock = 9);
rpc!(kvrpcpb::DeleteRangeRequest, TikvClient.kv_delete_range, command: DeleteRange = 12);
rpc!(kvrpcpb::ResolveLockRequest, TikvClient.kv_resolve_lock, command: ResolveLock = 10);

#[cfg(test)]
mod tests {
    use tinykv_keys::KeyView;

    use super::*;
    use crate::{Credentials, Options, RawClient};

    /// A future is copied when it is created, and many callers' futures must share the processor's cache.
    #[test]
    fn the_futures_of_a_call_stay_small() {
        let driver = Driver::new(&[], KeyView::Raw, None, Credentials::default());
        let (mut request, point) = (
            |_: &Target| Ok(kvrpcpb::RawPutRequest::default()),
            Point::At("key".into()),
        );
        let boxed = Rpc::drive(
            &driver,
            Access::Write,
            ReadFrom::Leader,
            point,
            Duration::ZERO,
            &mut request,
        );
        let client = RawClient::new(&[], Options::default());
        let sizes = [
            size_of_val(&*boxed),
            size_of_val(&client.get("key")),
            size_of_val(&client.put("key", "value")),
        ];
        assert!(
            sizes[0] <= 2_560 && sizes[1].max(sizes[2]) <= 256,
            "{sizes:?}"
        );
    }
}
