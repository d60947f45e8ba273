//! The `tinykv.store.Store` gRPC service, for operations that TiKV's protocol lacks.

use tinykv_machine::limits;
use tinykv_proto::feed::{ReadFeedRequest, ReadFeedResponse};
use tinykv_proto::store as pb;
use tinykv_proto::store::store_server::{Store, StoreServer};
use tonic::codec::CompressionEncoding;
use tonic::{Request, Response, Status};

use super::services::Services;
use crate::context::platform::PlatformFuture;
use crate::feed::FeedService;
use crate::serve::call::Service;

pub(crate) fn server(services: Services) -> StoreServer<Services> {
    let message_bytes_max = services.calls().shared.message_bytes_max;
    StoreServer::new(services)
        .max_decoding_message_size(message_bytes_max)
        .max_encoding_message_size(limits::ANSWER_BYTES_MAX * 2)
        .accept_compressed(CompressionEncoding::Gzip)
}

#[tonic::async_trait]
impl Store for Services {
    async fn raw_count(
        &self,
        request: Request<pb::RawCountRequest>,
    ) -> Result<Response<pb::RawCountResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_increment(
        &self,
        request: Request<pb::RawIncrementRequest>,
    ) -> Result<Response<pb::RawIncrementResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_append(
        &self,
        request: Request<pb::RawAppendRequest>,
    ) -> Result<Response<pb::RawAppendResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_put_if(
        &self,
        request: Request<pb::RawPutIfRequest>,
    ) -> Result<Response<pb::RawPutIfResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_remove(
        &self,
        request: Request<pb::RawRemoveRequest>,
    ) -> Result<Response<pb::RawRemoveResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_expire(
        &self,
        request: Request<pb::RawExpireRequest>,
    ) -> Result<Response<pb::RawExpireResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_get_expiry(
        &self,
        request: Request<pb::RawGetExpiryRequest>,
    ) -> Result<Response<pb::RawGetExpiryResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_write(
        &self,
        request: Request<pb::RawWriteRequest>,
    ) -> Result<Response<pb::RawWriteResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_locking(
        &self,
        request: Request<pb::RawLockingRequest>,
    ) -> Result<Response<pb::RawLockingResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_read_stored(
        &self,
        request: Request<pb::RawReadStoredRequest>,
    ) -> Result<Response<pb::RawReadStoredResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_validate(
        &self,
        request: Request<pb::RawValidateRequest>,
    ) -> Result<Response<pb::RawValidateResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_units(
        &self,
        request: Request<pb::RawUnitsRequest>,
    ) -> Result<Response<pb::RawUnitsResponse>, Status> {
        self.serve(request).await
    }

    // Not an `async fn`, whose future would keep room for the request while the read waits.
    fn read_feed<'a: 'b, 'b>(
        &'a self,
        request: Request<ReadFeedRequest>,
    ) -> PlatformFuture<'b, Result<Response<ReadFeedResponse>, Status>> {
        FeedService::serve_grpc(self.as_ref(), request)
    }

    async fn raw_transact(
        &self,
        request: Request<pb::RawTransactRequest>,
    ) -> Result<Response<pb::RawTransactResponse>, Status> {
        self.serve(request).await
    }
}
