//! RPCs for splits executed by stores: id allocation before a split, and route updates after it.

use bytes::Bytes;
use tinykv_proto::pdpb;
use tinykv_replica::StoreId;
use tonic::Status;

use super::stores::check_sender;
use super::{Service, error_header, refusal_header, unavailable};
use crate::convert::{region_from_proto, split_ids_to_proto};
use crate::schedule::SPLIT_KEYS_MAX;
use crate::state::Reply;
use crate::view::Purpose;

/// The memory that a member needs for a region without its boundaries, in bytes.
const ROUTE_BYTES: u64 = 2 << 10;

/// The number of copies that a member keeps of a region's boundaries.
const BOUNDARY_COPIES: u64 = 4;

impl Service {
    /// Returns the refusal of a requested split after which the regions would take more than half of this
    /// member's memory. Growing regions always split, because their number follows the stores' disks.
    pub(super) fn lack_of_own_memory(&self, keys: &[Bytes]) -> Option<String> {
        let state = self.group().state().read();
        let known = (state.routes().regions()).map(|it| it.start.len() + it.end.len());
        let boundaries = known.chain(keys.iter().map(|it| 2 * it.len()));
        let bytes: u64 = boundaries
            .map(|it| ROUTE_BYTES + BOUNDARY_COPIES * it as u64)
            .sum();
        let bytes_max = self.shared.budget_bytes / 2;
        (bytes > bytes_max).then(|| {
            format!(
                "placement has too little memory for more regions (needed: {} KiB, allowed: {} KiB): \
                 raise the --memory of its members, or merge regions",
                bytes >> 10,
                bytes_max >> 10
            )
        })
    }

    /// Allocates ids for the regions and peers of a split. The region must be at least as new as
    /// its route, and its stores must have memory for the parts. Placement learns only from a later
    /// report whether the split was executed.
    pub(super) async fn split_ids(
        &self,
        message: pdpb::AskBatchSplitRequest,
    ) -> Result<pdpb::AskBatchSplitResponse, Status> {
        let leadership = self.require_leadership().await?;
        let header = self.header(message.header.as_ref())?;
        let refuse = |header| {
            Ok(pdpb::AskBatchSplitResponse {
                header: Some(header),
                ..pdpb::AskBatchSplitResponse::default()
            })
        };
        let region = message
            .region
            .as_ref()
            .ok_or_else(|| "the request names no region".to_owned())
            .and_then(region_from_proto)
            .map_err(Status::invalid_argument)?;
        let purpose = match message.reason() {
            pdpb::SplitReason::Size => Purpose::Required,
            pdpb::SplitReason::Admin | pdpb::SplitReason::Load => Purpose::Balance,
        };
        let keys = match self.adjust_split_keys(&region, message.split_keys) {
            Ok(keys) => keys,
            Err(sentence) => {
                return refuse(error_header(
                    header,
                    pdpb::ErrorType::InvalidValue,
                    sentence,
                ));
            }
        };
        let count = match keys.len() {
            0 => message.split_count,
            count => u32::try_from(count).unwrap_or(u32::MAX),
        };
        if count == 0 || count as usize > SPLIT_KEYS_MAX {
            let sentence =
                format!("a split makes 1 to {SPLIT_KEYS_MAX} new regions at once, not {count}");
            return refuse(error_header(
                header,
                pdpb::ErrorType::InvalidValue,
                sentence,
            ));
        }
        let checked = {
            let state = self.group().state().read();
            check_sender_has_peer(&state, message.header.as_ref(), &region)
                .map(|()| state.check_split(&region))
        };
        match checked {
            Err((kind, sentence)) => return refuse(error_header(header, kind, sentence)),
            Ok(Err(reason)) => return refuse(refusal_header(header, &reason)),
            Ok(Ok(())) => {}
        }
        if purpose == Purpose::Balance
            && let Some(sentence) = self.lack_of_own_memory(&keys)
        {
            let kind = pdpb::ErrorType::InvalidValue;
            return refuse(error_header(header, kind, sentence));
        }
        let (settings, now) = (*self.group().state().read().settings(), self.group().now());
        let permitted = leadership
            .update_coordinator(|it| it.permit_split(&region, &keys, purpose, &settings, now));
        if let Err(refusal) = permitted {
            let kind = pdpb::ErrorType::InvalidValue;
            return refuse(error_header(header, kind, refusal.to_string()));
        }
        let peers = region.peers.len();
        let wanted = count.saturating_mul(u32::try_from(peers + 1).unwrap_or(u32::MAX));
        let taken = self.leader_loop().take_ids(&leadership, wanted).await;
        let ids = taken.map_err(|error| unavailable(&error))?;
        Ok(pdpb::AskBatchSplitResponse {
            header: Some(header),
            ids: split_ids_to_proto(ids, count, peers),
            split_keys: keys,
        })
    }

    /// Handles the report of an applied split. All parts become routes atomically, or none if one
    /// is stale.
    pub(super) async fn on_split_report(
        &self,
        message: pdpb::ReportBatchSplitRequest,
    ) -> Result<pdpb::ReportBatchSplitResponse, Status> {
        let leadership = self.require_leadership().await?;
        let header = self.header(message.header.as_ref())?;
        let answer = |header| {
            Ok(pdpb::ReportBatchSplitResponse {
                header: Some(header),
            })
        };
        let parts = message
            .regions
            .iter()
            .map(region_from_proto)
            .collect::<Result<Vec<_>, _>>()
            .map_err(Status::invalid_argument)?;
        if parts.is_empty() || parts.len() > SPLIT_KEYS_MAX + 1 {
            let sentence = format!(
                "a split has 2 to {} parts, not {}",
                SPLIT_KEYS_MAX + 1,
                parts.len()
            );
            return answer(error_header(
                header,
                pdpb::ErrorType::InvalidValue,
                sentence,
            ));
        }
        let checked = {
            let state = self.group().state().read();
            parts
                .iter()
                .try_for_each(|part| check_sender_has_peer(&state, message.header.as_ref(), part))
        };
        if let Err((kind, sentence)) = checked {
            return answer(error_header(header, kind, sentence));
        }
        let removed = match self.update_routes(&parts, leadership.term).await? {
            Reply::Routed { removed } => removed,
            Reply::Refused(reason) => {
                tracing::debug!("report of a split refused: {reason}");
                return answer(refusal_header(header, &reason));
            }
            other => return Err(Status::internal(format!("unexpected reply {other:?}"))),
        };
        let group = self.group();
        let state = group.state().read();
        leadership.on_split(&parts, &removed, &state, group.now());
        answer(header)
    }
}

/// Checks that the sender is a registered store with a peer of the region.
fn check_sender_has_peer(
    state: &crate::state::State,
    header: Option<&pdpb::RequestHeader>,
    region: &tinykv_replica::Region,
) -> Result<(), (pdpb::ErrorType, String)> {
    let store = StoreId(header.map_or(0, |header| header.sender_id));
    check_sender(state, header, store)?;
    match region.peer_on(store) {
        Some(_) => Ok(()),
        None => Err((
            pdpb::ErrorType::InvalidValue,
            format!("store {store} has no peer of region {}", region.id),
        )),
    }
}
