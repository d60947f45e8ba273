//! The `SplitRegion` call, in which a client names the first keys of new regions.

use bytes::Bytes;
use tinykv_keys::RoutingKey;
use tinykv_machine::limits::RequestError;
use tinykv_machine::space::Space;
use tinykv_proto::kvrpcpb as pb;
use tinykv_replica::{Refusal, Region};

use super::splitting::Splitter;
use super::splitting::{SplitError, SplitPoints, SplitReason};
use crate::context::convert::region_to_proto;
use crate::serve::routing::{RegionError, Target};
use crate::serve::{Calls, convert, outcome};

/// Splits a region before the requested keys. The response lists all resulting regions.
pub(crate) async fn split_region(
    calls: &Calls,
    splitter: &Splitter,
    request: &pb::SplitRegionRequest,
) -> pb::SplitRegionResponse {
    let context = request.context.as_ref();
    let target = convert::request_target(context);
    let key_view = convert::request_space(context)
        .unwrap_or(Space::Plain)
        .key_view();
    let told = |error| pb::SplitRegionResponse {
        region_error: Some(error),
        ..pb::SplitRegionResponse::default()
    };
    if let Err(error) = calls
        .check_recipient(context)
        .and_then(|()| calls.check_local_leader(&target))
    {
        return told(convert::error_to_proto(&error, key_view));
    }
    let keys = match routing_keys(request) {
        Ok(keys) => keys,
        Err(refused) => return told(convert::refusal_to_proto(refused.to_string())),
    };

    let places = SplitPoints::At(keys);
    let split = splitter.split(target.region, None, places, SplitReason::Admin);
    let parts = match split.await {
        Ok(parts) => parts,
        Err(problem) => {
            return told(match region_error(calls, &problem, &target) {
                Some(error) => convert::error_to_proto(&error, key_view),
                None => convert::refusal_to_proto(problem.to_string()),
            });
        }
    };
    let seen = |region: &Region| region_to_proto(region, key_view);
    pb::SplitRegionResponse {
        region_error: None,
        left: parts.first().and_then(|part| seen(part)),
        right: parts.last().and_then(|part| seen(part)),
        regions: parts.iter().filter_map(|part| seen(part)).collect(),
    }
}

/// Converts a split failure into a region error that clients can act on, if there is one.
fn region_error(calls: &Calls, problem: &SplitError, target: &Target) -> Option<RegionError> {
    match problem {
        SplitError::NotLeader => calls.check_local_leader(target).err(),
        SplitError::EpochNotMatch(region) => Some(calls.epoch_not_match(target, region)),
        // This refusal has its own message.
        SplitError::Refused(Refusal::Split(_)) => None,
        SplitError::Refused(refusal) => Some(calls.refusal_to_error(refusal.clone(), target)),
        SplitError::Undetermined(doubt) => Some(outcome::undetermined_error(*doubt)),
        _ => None,
    }
}

/// Converts the request's split keys from user keys to region boundaries.
fn routing_keys(request: &pb::SplitRegionRequest) -> Result<Vec<Bytes>, RequestError> {
    let space = convert::request_space(request.context.as_ref())?;
    let older = Some(&request.split_key).filter(|key| !key.is_empty());
    let keys = request.split_keys.iter().chain(older).map(|key| {
        let boundary = match (space, request.is_raw_kv) {
            (Space::Plain, true) => {
                space.check_key(key)?;
                RoutingKey::cut_before_raw(key)
            }
            (Space::Keyspace, _) => {
                space.check_bound(key)?;
                RoutingKey::of_encoded(key)
            }
            (Space::Plain, false) => RoutingKey::of_encoded(key),
        };
        Ok(Bytes::from(boundary.into_bytes()))
    });
    keys.collect()
}
