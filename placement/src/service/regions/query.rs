//! Batched region lookups: the stream that newer TiKV clients use for all lookups.
//!
//! A client collects the lookups of all its callers into one request, and sends the next request
//! after the response. Unlike a single lookup, a batch therefore does not wait for a region's
//! election, which would delay all the other lookups. Such a region is returned without a leader.

use std::collections::BTreeMap;
use std::collections::HashMap;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tinykv_keys::memcomparable;
use tinykv_proto::pdpb;
use tinykv_raft::GroupId;
use tinykv_replica::Region;
use tonic::{Request, Response, Status, Streaming};

use super::super::client_kind::Caller;
use super::super::page::REGIONS_MAX;
use super::super::{ResponseStream, Service};
use super::{check_key, not_bootstrapped, region_before, region_containing};
use crate::convert::region_to_proto;

/// Maximum size of the boundaries in one response. The protocol cannot answer only a part of a request.
const BOUND_BYTES_MAX: usize = 16 << 20;

impl Service {
    /// Returns a stream with one response per request, in order.
    pub(in super::super) fn region_queries(
        &self,
        request: Request<Streaming<pdpb::QueryRegionRequest>>,
    ) -> Response<ResponseStream<pdpb::QueryRegionResponse>> {
        let caller = Caller::of(&request);
        let service = self.clone();
        let answers = stream::unfold(
            Some((service, request.into_inner())),
            move |state| async move {
                let (service, mut requests) = state?;
                let answer = match requests.next().await? {
                    Ok(request) => service.query_regions(caller, request).await,
                    Err(status) => Err(status),
                };
                // An error ends the stream.
                let rest = answer.is_ok().then_some((service, requests));
                Some((answer, rest))
            },
        );
        Response::new(Box::pin(answers))
    }

    async fn query_regions(
        &self,
        caller: Caller,
        request: pdpb::QueryRegionRequest,
    ) -> Result<pdpb::QueryRegionResponse, Status> {
        let leadership = self.require_leadership().await?;
        let header = self.header(request.header.as_ref())?;
        let (keys, prev_keys, ids) = (&request.keys, &request.prev_keys, &request.ids);
        let count = keys.len() + prev_keys.len() + ids.len();
        if count > REGIONS_MAX {
            return Err(Status::invalid_argument(format!(
                "{count} look-ups in one request exceed the limit of {REGIONS_MAX}"
            )));
        }
        let all_keys = || keys.iter().chain(prev_keys);
        all_keys().try_for_each(|key| check_key(key))?;
        // A single key that is not a valid encoding identifies a raw client.
        let telling = all_keys().find(|key| !memcomparable::is_encoding(key));
        let key = telling.or_else(|| all_keys().next()).map(|key| &**key);
        let key_view = self.key_view_of(caller, request.header.as_ref(), key);

        let mut found = BTreeMap::new();
        let (key_ids, prev_key_ids) = {
            let state = self.group().state().read();
            if !state.is_bootstrapped() {
                return Ok(pdpb::QueryRegionResponse {
                    header: Some(not_bootstrapped(header)),
                    ..pdpb::QueryRegionResponse::default()
                });
            }
            let routes = state.routes();
            let mut keep = |region: Option<&Region>| {
                region.map_or(0, |region| {
                    found.entry(region.id).or_insert_with(|| region.clone());
                    region.id.0
                })
            };
            let key_ids = keys
                .iter()
                .map(|key| keep(region_containing(routes, key, key_view)));
            let key_ids: Vec<u64> = key_ids.collect();
            let before = |key: &Bytes| keep(region_before(routes, key, key_view));
            let prev_key_ids: Vec<u64> = prev_keys.iter().map(before).collect();
            for id in ids {
                keep(routes.region(GroupId(*id)));
            }
            (key_ids, prev_key_ids)
        };
        let bytes: usize = found.values().map(|it| it.start.len() + it.end.len()).sum();
        if bytes > BOUND_BYTES_MAX {
            return Err(Status::invalid_argument(format!(
                "the boundaries of these regions have {bytes} bytes, {BOUND_BYTES_MAX} are allowed in one \
                 response: look up fewer at once"
            )));
        }
        let complete = |(id, region): (GroupId, Region)| {
            let seen = region_to_proto(&region, key_view)?;
            let found = self.attach_view(&leadership, region).into_proto(seen);
            let response = pdpb::RegionResponse {
                region: found.region,
                leader: found.leader,
                down_peers: found.down_peers,
                pending_peers: found.pending_peers,
            };
            Some((id.0, response))
        };
        let regions_by_id: HashMap<u64, pdpb::RegionResponse> =
            found.into_iter().filter_map(complete).collect();
        Ok(pdpb::QueryRegionResponse {
            header: Some(header),
            key_id_map: key_ids,
            prev_key_id_map: prev_key_ids,
            regions_by_id,
        })
    }
}
