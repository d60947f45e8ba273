//! Requests splits, merges, peer moves and leader transfers from placement, and waits for them to
//! complete.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tinykv_placement::schedule::SPLIT_KEYS_MAX;
use tinykv_proto::placement::add_operator_request::Action;
use tinykv_proto::placement::{
    AddOperatorRequest, ListOperatorsRequest, MergeInto, MovePeer, OperatorStatus,
    OverviewResponse, RegionStatus, SplitAtKeys, TransferLeaderTo,
};
use tokio::time::{Instant, interval, timeout};

use super::Placements;
use super::health::overview;

/// Interval between progress checks.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout of one request to placement.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Splits regions so that one starts at each of the given raw keys.
///
/// # Errors
/// The timeout expired before a region started at one of the keys. The message includes the last
/// known cause.
pub async fn split(placements: &Placements, keys: &[&str], limit: Duration) -> Result<(), String> {
    let deadline = Instant::now() + limit;
    for key in keys {
        let key = Bytes::from((*key).to_owned());
        let request = AddOperatorRequest {
            key: key.clone(),
            action: Some(Action::Split(SplitAtKeys {
                keys: vec![key.clone()],
            })),
            ..AddOperatorRequest::default()
        };
        let begins = |whole: &OverviewResponse| {
            whole.regions.iter().any(|status| {
                let region = status.region.as_ref();
                region.is_some_and(|region| region.start_key == key)
            })
        };
        request_until(placements, &request, begins, deadline)
            .await
            .map_err(|problem| format!("no region begins at {key:?}: {problem}"))?;
    }
    Ok(())
}

/// Merges the region that begins at a raw key into the one before it.
///
/// # Errors
/// No region ends at the key, or the merge did not complete in time. The message includes the last
/// known cause.
pub async fn merge(placements: &Placements, key: &str, limit: Duration) -> Result<(), String> {
    let before = |whole: &OverviewResponse| {
        let mut regions = whole.regions.iter().filter_map(|it| it.region.as_ref());
        regions.find(|it| it.end_key == key).map(|it| it.id)
    };
    let whole = overview(placements)
        .await
        .ok_or("placement does not answer")?;
    let target_region_id = before(&whole).ok_or(format!("no region ends at {key}"))?;
    let request = AddOperatorRequest {
        key: Bytes::from(key.to_owned()),
        action: Some(Action::Merge(MergeInto { target_region_id })),
        ..AddOperatorRequest::default()
    };
    let is_merged = |whole: &OverviewResponse| before(whole).is_none();
    request_until(placements, &request, is_merged, Instant::now() + limit).await
}

/// Splits one region at ascending routing keys, in the largest batches that placement accepts.
///
/// # Errors
/// The timeout expired before all splits completed. The message includes the last known cause.
pub async fn split_in_batches(
    placements: &Placements,
    keys: &[Bytes],
    limit: Duration,
) -> Result<(), String> {
    let deadline = Instant::now() + limit;
    for keys in keys.chunks(SPLIT_KEYS_MAX) {
        let request = AddOperatorRequest {
            key: keys[0].clone(),
            action: Some(Action::Split(SplitAtKeys {
                keys: keys.to_vec(),
            })),
            ..AddOperatorRequest::default()
        };
        let begin = |whole: &OverviewResponse| {
            let regions = whole
                .regions
                .iter()
                .filter_map(|status| status.region.as_ref());
            let starts: BTreeSet<&Bytes> = regions.map(|region| &region.start_key).collect();
            keys.iter().all(|key| starts.contains(key))
        };
        request_until(placements, &request, begin, deadline)
            .await
            .map_err(|problem| format!("regions do not begin at {:?}: {problem}", keys[0]))?;
    }
    Ok(())
}

/// Transfers leadership of the region that contains a raw key to `store`.
///
/// # Errors
/// The store did not become the leader in time.
pub async fn transfer_leader(
    placements: &Placements,
    key: &str,
    store: u64,
    limit: Duration,
) -> Result<(), String> {
    let request = AddOperatorRequest {
        key: Bytes::from(key.to_owned()),
        action: Some(Action::TransferLeader(TransferLeaderTo { store_id: store })),
        ..AddOperatorRequest::default()
    };
    let led = |whole: &OverviewResponse| {
        let leader = region_of(whole, key).and_then(|status| status.leader.as_ref());
        leader.is_some_and(|leader| leader.store_id == store)
    };
    request_until(placements, &request, led, Instant::now() + limit).await
}

/// Moves the peer of the region that contains a raw key from one store to another.
///
/// # Errors
/// The move did not complete in time.
pub async fn move_peer(
    placements: &Placements,
    key: &str,
    from: u64,
    to: u64,
    limit: Duration,
) -> Result<(), String> {
    let request = AddOperatorRequest {
        key: Bytes::from(key.to_owned()),
        action: Some(Action::MovePeer(MovePeer {
            from_store_id: from,
            to_store_id: to,
        })),
        ..AddOperatorRequest::default()
    };
    let moved = |whole: &OverviewResponse| {
        let region = region_of(whole, key).and_then(|status| status.region.as_ref());
        region.is_some_and(|region| {
            let on = |store| region.peers.iter().any(|peer| peer.store_id == store);
            on(to) && !on(from)
        })
    };
    request_until(placements, &request, moved, Instant::now() + limit).await
}

/// Returns the region that contains a raw key.
pub fn region_of<'a>(whole: &'a OverviewResponse, key: &str) -> Option<&'a RegionStatus> {
    whole.regions.iter().find(|status| {
        let region = status.region.clone().unwrap_or_default();
        tinykv_keys::Bounds::new(&region.start_key, &region.end_key).contains_raw(key.as_bytes())
    })
}

/// Repeats a request until the overview satisfies `there`. Placement may reject the request (the
/// region is busy or has changed, or placement has no leader) or abandon it (a store died midway).
async fn request_until(
    placements: &Placements,
    request: &AddOperatorRequest,
    there: impl Fn(&OverviewResponse) -> bool,
    deadline: Instant,
) -> Result<(), String> {
    let mut look = interval(POLL_INTERVAL);
    let mut last = "placement did not answer".to_owned();
    loop {
        look.tick().await;
        if overview(placements)
            .await
            .is_some_and(|whole| there(&whole))
        {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(last);
        }
        match submit(placements, request).await {
            Err(problem) => last = problem,
            Ok(operator) => last = wait_for_operator(placements, operator, deadline).await,
        }
    }
}

/// Submits an operator to each member in turn until the leader accepts it.
async fn submit(
    placements: &Placements,
    request: &AddOperatorRequest,
) -> Result<OperatorStatus, String> {
    let mut last = "no member takes orders".to_owned();
    for address in placements.iter() {
        let Some(mut client) = placements.connect(address).await else {
            continue;
        };
        match timeout(REQUEST_TIMEOUT, client.add_operator(request.clone())).await {
            Err(_) => last = format!("{address} did not answer"),
            Ok(Err(status)) => last = status.message().to_owned(),
            Ok(Ok(answer)) => {
                let answer = answer.into_inner();
                let refused = answer.header.and_then(|header| header.error);
                match (refused, answer.operator) {
                    (None, Some(operator)) => return Ok(operator),
                    (refused, _) => last = refused.unwrap_or_default().message,
                }
            }
        }
    }
    Err(last)
}

/// Waits until an operator finishes or the deadline passes, and describes its state.
async fn wait_for_operator(
    placements: &Placements,
    operator: OperatorStatus,
    deadline: Instant,
) -> String {
    let mut look = interval(POLL_INTERVAL);
    let (id, mut status) = (operator.id, operator);
    while Instant::now() < deadline {
        look.tick().await;
        match find(placements, id).await {
            Some(now) if now.state != "running" => {
                return format!("{}: {} ({})", now.kind, now.state, now.outcome);
            }
            Some(now) => status = now,
            // A new placement leader does not inherit the old leader's operators.
            None => return format!("{} was forgotten", status.kind),
        }
    }
    let step = status.steps.get(status.step as usize);
    format!("{} is still at work: {step:?}", status.kind)
}

async fn find(placements: &Placements, id: u64) -> Option<OperatorStatus> {
    for address in placements.iter() {
        let Some(mut client) = placements.connect(address).await else {
            continue;
        };
        let request = ListOperatorsRequest {
            with_ended: true,
            operator_id: id,
            ..ListOperatorsRequest::default()
        };
        if let Ok(Ok(answer)) = timeout(REQUEST_TIMEOUT, client.list_operators(request)).await
            && let Some(found) = answer.into_inner().operators.into_iter().next()
        {
            return Some(found);
        }
    }
    None
}
