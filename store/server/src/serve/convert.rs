//! Conversions between wire messages and the store's types. They are pure, and the simulated store
//! uses them too.

use std::sync::Arc;

use tinykv_keys::KeyView;
use tinykv_machine::limits::RequestError;
use tinykv_machine::space::Space;
use tinykv_node::convert::peer_to_proto;
use tinykv_proto::{errorpb, kvrpcpb};
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{Region, StoreId};

use super::routing::{RegionError, Target};
use crate::context::convert::{epoch_from_proto, region_to_proto};

/// Extracts a request's target from its context. Missing fields become 0, which matches nothing.
pub fn request_target(context: Option<&kvrpcpb::Context>) -> Target {
    let Some(context) = context else {
        return Target::default();
    };
    let peer = context.peer.unwrap_or_default();
    Target {
        region: GroupId(context.region_id),
        epoch: epoch_from_proto(context.region_epoch),
        peer: PeerId(peer.id),
        store: StoreId(peer.store_id),
        term: Term(context.term),
        staleness_max: None,
    }
}

/// Returns the key space that a request's API version selects.
pub fn request_space(context: Option<&kvrpcpb::Context>) -> Result<Space, RequestError> {
    const V1: i32 = kvrpcpb::ApiVersion::V1 as i32;
    const V1_TTL: i32 = kvrpcpb::ApiVersion::V1ttl as i32;
    const V2: i32 = kvrpcpb::ApiVersion::V2 as i32;
    match context.map_or(V1, |context| context.api_version) {
        V1 | V1_TTL => Ok(Space::Plain),
        V2 => Ok(Space::Keyspace),
        other => Err(RequestError::ApiVersion(other)),
    }
}

/// Converts a region error to its wire format, with the details that the client needs to retry.
pub fn error_to_proto(error: &RegionError, key_view: KeyView) -> errorpb::Error {
    let mut out = errorpb::Error::default();
    match error {
        RegionError::OtherCluster { asked } => {
            out.message = "this store belongs to another cluster".to_owned();
            out.store_not_match = Some(errorpb::StoreNotMatch {
                request_store_id: asked.0,
                actual_store_id: 0,
            });
        }
        RegionError::StoreNotMatch { asked, here } => {
            out.message = format!("this is store {here}, not store {asked}");
            out.store_not_match = Some(errorpb::StoreNotMatch {
                request_store_id: asked.0,
                actual_store_id: here.0,
            });
        }
        RegionError::RegionNotFound { region } => {
            out.message = format!("region {region} has no peer on this store");
            out.region_not_found = Some(errorpb::RegionNotFound {
                region_id: region.0,
            });
        }
        RegionError::PeerMismatch { asked, here } => {
            out.message = format!("peer {here} lives on this store, not peer {asked}");
            out.mismatch_peer_id = Some(errorpb::MismatchPeerId {
                request_peer_id: asked.0,
                store_peer_id: here.0,
            });
        }
        RegionError::StaleCommand => {
            "the request's term is stale".clone_into(&mut out.message);
            out.stale_command = Some(errorpb::StaleCommand {});
        }
        RegionError::NotLeader { region, leader } => {
            out.message = match leader {
                Some(leader) => format!("region {region} is led from store {}", leader.store),
                None => format!("this store knows no leader of region {region}"),
            };
            out.not_leader = Some(errorpb::NotLeader {
                region_id: region.0,
                leader: leader.map(peer_to_proto),
            });
        }
        RegionError::EpochNotMatch { regions } => {
            "the request's region epoch is stale".clone_into(&mut out.message);
            let seen = |region: &Arc<Region>| region_to_proto(region, key_view);
            out.epoch_not_match = Some(errorpb::EpochNotMatch {
                current_regions: regions.iter().filter_map(seen).collect(),
            });
        }
        RegionError::KeyNotInRegion { key, region } => {
            out.message = format!("the key is not in region {}", region.id);
            let seen = region_to_proto(region, key_view).unwrap_or_default();
            out.key_not_in_region = Some(errorpb::KeyNotInRegion {
                key: key.clone(),
                region_id: region.id.0,
                start_key: seen.start_key,
                end_key: seen.end_key,
            });
        }
        RegionError::NotOpen { region } => {
            out.message = format!(
                "region {region} has not yet reached its replica count and confirms no writes"
            );
            out.region_not_initialized = Some(errorpb::RegionNotInitialized {
                region_id: region.0,
            });
        }
        RegionError::Overloaded(_) | RegionError::StillRunning | RegionError::Busy { .. } => {
            let (reason, wait) = error.as_busy().expect("these errors are busy");
            reason.clone_into(&mut out.message);
            let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
            out.server_is_busy = Some(errorpb::ServerIsBusy {
                reason: reason.to_owned(),
                backoff_ms: wait_ms,
                estimated_wait_ms: u32::try_from(wait_ms).unwrap_or(u32::MAX),
                applied_index: 0,
            });
        }
        RegionError::DiskFull { store } => {
            out.message = format!("the disk of store {store} is full");
            out.disk_full = Some(errorpb::DiskFull {
                store_id: vec![store.0],
                reason: out.message.clone(),
            });
        }
        RegionError::Refused { reason } => (*reason).clone_into(&mut out.message),
        RegionError::Undetermined { reason } => {
            out.message = undetermined_text(reason);
            out.undetermined_result = Some(errorpb::UndeterminedResult {
                message: out.message.clone(),
            });
        }
    }
    out
}

/// Returns the text for a response's error field, next to the region error. A client that does not
/// know the region error's field shows this text to its user.
pub fn error_text(error: &RegionError) -> String {
    match error {
        RegionError::Undetermined { reason } => undetermined_text(reason),
        RegionError::Refused { reason } => (*reason).to_owned(),
        _ => String::new(),
    }
}

/// Builds a region error with only a human-readable message, for a refusal that has no field of its
/// own.
pub(crate) fn refusal_to_proto(sentence: String) -> errorpb::Error {
    errorpb::Error {
        message: sentence,
        ..errorpb::Error::default()
    }
}

/// Returns the message for users of a client that does not know `undetermined_result`.
pub(crate) fn undetermined_text(reason: &str) -> String {
    format!("undetermined, the write may or may not take effect: {reason}")
}

#[cfg(test)]
mod tests;
