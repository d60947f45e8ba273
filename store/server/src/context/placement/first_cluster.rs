//! Chooses the cluster that a store with an empty directory joins.
//!
//! The choice is permanent, and another cluster may have taken the address of a member. A cluster that
//! answers at fewer than half of the addresses is therefore chosen only if no other member runs at any
//! of them, even without a leader.

use std::collections::BTreeMap;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tinykv_client::Address;
use tinykv_client::placement::{CallError, Link};
use tinykv_tls::Credentials;

use super::CALL_TIME_MAX;

/// Asks at each address, and returns the id of the chosen cluster.
pub(super) async fn ask(
    addresses: &[Address],
    credentials: &Credentials,
) -> Result<u64, CallError> {
    let ask_one = async |address: &Address| {
        let link = Link::new_with(&[address], CALL_TIME_MAX, credentials.clone());
        link.leader().await.map(|_| link.cluster_id())
    };
    let mut calls: FuturesUnordered<_> = addresses.iter().map(ask_one).collect();
    let mut answers = Vec::new();
    while let Some(answer) = calls.next().await {
        answers.push(answer);
        if let Some(cluster) = choose(addresses.len(), &answers) {
            return Ok(cluster);
        }
    }
    let errors = answers.into_iter().filter_map(Result::err);
    let telling = errors.min_by_key(|it| matches!(it, CallError::Unreachable { .. }));
    Err(telling.unwrap_or_else(|| CallError::NoLeader {
        message: "the addresses of --placement belong to different clusters".to_owned(),
    }))
}

/// Returns the cluster to join, if the answers so far at `count` addresses decide it.
fn choose(count: usize, answers: &[Result<u64, CallError>]) -> Option<u64> {
    let mut support = BTreeMap::<u64, usize>::new();
    for cluster in answers.iter().flatten() {
        *support.entry(*cluster).or_default() += 1;
    }
    let (cluster, own) = support.into_iter().max_by_key(|(_, count)| *count)?;
    let absent = answers
        .iter()
        .filter(|it| matches!(it, Err(CallError::Unreachable { .. })));
    (2 * own >= count || own + absent.count() == count).then_some(cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minority_is_chosen_only_if_no_other_member_runs() {
        let down = || {
            Err(CallError::Unreachable {
                addresses: String::new(),
                reason: String::new(),
            })
        };
        let leaderless = || {
            Err(CallError::NoLeader {
                message: String::new(),
            })
        };
        for (answers, expected) in [
            (vec![Ok(1), Ok(2), Ok(2)], Some(2)),
            (vec![Ok(1), down(), down()], Some(1)),
            (vec![Ok(1), down()], None),
            (vec![Ok(1), down(), leaderless()], None),
            (vec![Ok(1), down(), Ok(2)], None),
        ] {
            assert_eq!(choose(3, &answers), expected, "{answers:?}");
        }
    }
}
