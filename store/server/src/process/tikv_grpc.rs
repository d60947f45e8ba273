//! The `tikvpb.Tikv` gRPC service: TiKV's calls, both unary and batched on a stream.

use tinykv_machine::limits;
use tinykv_process::security::Session;
use tinykv_proto::tikvpb::tikv_server::{Tikv, TikvServer};
use tinykv_proto::{kvrpcpb as pb, tikvpb};
use tonic::codec::CompressionEncoding;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::batch::Batch;
use super::services::Services;
use crate::regions::split_call::split_region;
use crate::serve::call::Service;

pub(crate) fn server(services: Services) -> TikvServer<Services> {
    let message_bytes_max = services.calls().shared.message_bytes_max;
    TikvServer::new(services)
        .max_decoding_message_size(message_bytes_max)
        .max_encoding_message_size(limits::ANSWER_BYTES_MAX * 2)
        .accept_compressed(CompressionEncoding::Gzip)
}

#[tonic::async_trait]
impl Tikv for Services {
    async fn kv_get(
        &self,
        request: Request<pb::GetRequest>,
    ) -> Result<Response<pb::GetResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_scan(
        &self,
        request: Request<pb::ScanRequest>,
    ) -> Result<Response<pb::ScanResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_prewrite(
        &self,
        request: Request<pb::PrewriteRequest>,
    ) -> Result<Response<pb::PrewriteResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_commit(
        &self,
        request: Request<pb::CommitRequest>,
    ) -> Result<Response<pb::CommitResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_batch_get(
        &self,
        request: Request<pb::BatchGetRequest>,
    ) -> Result<Response<pb::BatchGetResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_batch_rollback(
        &self,
        request: Request<pb::BatchRollbackRequest>,
    ) -> Result<Response<pb::BatchRollbackResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_txn_heart_beat(
        &self,
        request: Request<pb::TxnHeartBeatRequest>,
    ) -> Result<Response<pb::TxnHeartBeatResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_check_txn_status(
        &self,
        request: Request<pb::CheckTxnStatusRequest>,
    ) -> Result<Response<pb::CheckTxnStatusResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_cleanup(
        &self,
        request: Request<pb::CleanupRequest>,
    ) -> Result<Response<pb::CleanupResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_check_secondary_locks(
        &self,
        request: Request<pb::CheckSecondaryLocksRequest>,
    ) -> Result<Response<pb::CheckSecondaryLocksResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_pessimistic_lock(
        &self,
        request: Request<pb::PessimisticLockRequest>,
    ) -> Result<Response<pb::PessimisticLockResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_pessimistic_rollback(
        &self,
        request: Request<pb::PessimisticRollbackRequest>,
    ) -> Result<Response<pb::PessimisticRollbackResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_scan_lock(
        &self,
        request: Request<pb::ScanLockRequest>,
    ) -> Result<Response<pb::ScanLockResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        self.serve(request).await
    }

    async fn unsafe_destroy_range(
        &self,
        request: Request<pb::UnsafeDestroyRangeRequest>,
    ) -> Result<Response<pb::UnsafeDestroyRangeResponse>, Status> {
        self.serve(request).await
    }

    async fn kv_resolve_lock(
        &self,
        request: Request<pb::ResolveLockRequest>,
    ) -> Result<Response<pb::ResolveLockResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_get(
        &self,
        request: Request<pb::RawGetRequest>,
    ) -> Result<Response<pb::RawGetResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_batch_get(
        &self,
        request: Request<pb::RawBatchGetRequest>,
    ) -> Result<Response<pb::RawBatchGetResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_scan(
        &self,
        request: Request<pb::RawScanRequest>,
    ) -> Result<Response<pb::RawScanResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_get_key_ttl(
        &self,
        request: Request<pb::RawGetKeyTtlRequest>,
    ) -> Result<Response<pb::RawGetKeyTtlResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_put(
        &self,
        request: Request<pb::RawPutRequest>,
    ) -> Result<Response<pb::RawPutResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_batch_put(
        &self,
        request: Request<pb::RawBatchPutRequest>,
    ) -> Result<Response<pb::RawBatchPutResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_delete(
        &self,
        request: Request<pb::RawDeleteRequest>,
    ) -> Result<Response<pb::RawDeleteResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_batch_delete(
        &self,
        request: Request<pb::RawBatchDeleteRequest>,
    ) -> Result<Response<pb::RawBatchDeleteResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_delete_range(
        &self,
        request: Request<pb::RawDeleteRangeRequest>,
    ) -> Result<Response<pb::RawDeleteRangeResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_compare_and_swap(
        &self,
        request: Request<pb::RawCasRequest>,
    ) -> Result<Response<pb::RawCasResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_batch_scan(
        &self,
        request: Request<pb::RawBatchScanRequest>,
    ) -> Result<Response<pb::RawBatchScanResponse>, Status> {
        self.serve(request).await
    }

    async fn raw_checksum(
        &self,
        request: Request<pb::RawChecksumRequest>,
    ) -> Result<Response<pb::RawChecksumResponse>, Status> {
        self.serve(request).await
    }

    async fn split_region(
        &self,
        request: Request<pb::SplitRegionRequest>,
    ) -> Result<Response<pb::SplitRegionResponse>, Status> {
        if let Some(session) = request.extensions().get::<Session>() {
            let region = request
                .get_ref()
                .context
                .as_ref()
                .map_or(0, |it| it.region_id);
            session.record_change(&format!("ask for a split of region {region}"), None);
        }
        Ok(Response::new(
            split_region(self.calls(), &self.splitter, request.get_ref()).await,
        ))
    }

    async fn batch_commands(
        &self,
        mut request: Request<Streaming<tikvpb::BatchCommandsRequest>>,
    ) -> Result<Response<BoxStream<tikvpb::BatchCommandsResponse>>, Status> {
        let batch = Batch::new(
            self.on_behalf_of(request.extensions_mut().remove()),
            request.into_inner(),
        );
        Ok(Response::new(Box::pin(batch.into_responses())))
    }
}
