//! Chooses the cluster of a link that does not know its cluster ID yet.
//!
//! Another cluster may have taken over the address of a member that is down, so the first response
//! is not enough. A given address supports the cluster that responds there, and each cluster that
//! lists it as a member. A response that lists at least half of the given addresses thus decides
//! at once.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{Stream, StreamExt};
use tinykv_proto::pdpb::GetMembersResponse;
use tokio::time::{Instant, timeout_at};

use super::CallError;
use super::members::listed_addresses;
use crate::address::Address;

/// The longest wait for further responses after one that does not decide. It covers an election,
/// during which members delay their responses.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// An address, and the result of asking there for the members.
pub(super) type Answer = (Address, Result<GetMembersResponse, CallError>);

/// Reads `answers` until half of the `given` addresses support one cluster, or the wait ends.
/// Returns the ID of the cluster with the most support, if any responded, and the answers read.
pub(super) async fn choose_cluster(
    given: &[Address],
    answers: &mut (impl Stream<Item = Answer> + Unpin),
    deadline: Instant,
) -> (Option<u64>, Vec<Answer>) {
    let (mut read, mut until) = (Vec::new(), deadline);
    while let Ok(Some(answer)) = timeout_at(until, answers.next()).await {
        let is_denied = matches!(answer.1, Err(CallError::Unauthenticated { .. }));
        read.push(answer);
        let best = best_supported(given, &read);
        if is_denied || best.is_some_and(|(_, support)| 2 * support >= given.len()) {
            break;
        }
        if best.is_some() {
            // The call itself needs some of the remaining time.
            let now = Instant::now();
            until = until.min(now + WAIT_MAX.min((deadline - now) / 2));
        }
    }
    let cluster = best_supported(given, &read).map(|(cluster, _)| cluster);
    (cluster, read)
}

/// Returns the cluster that most `given` addresses support, and their number. Among equals, the
/// one that responded first is returned.
fn best_supported(given: &[Address], answers: &[Answer]) -> Option<(u64, usize)> {
    let responses = answers.iter().filter_map(|(member, answer)| {
        let response = answer.as_ref().ok()?;
        let cluster = response.header.as_ref().map_or(0, |it| it.cluster_id);
        Some((cluster, member, response))
    });
    let support = |cluster| {
        let supporters: BTreeSet<usize> = (responses.clone())
            .filter(|(responder, ..)| *responder == cluster)
            .flat_map(|(_, member, response)| listed_addresses(response).chain([member.clone()]))
            .filter_map(|address| given.iter().position(|it| *it == address))
            .collect();
        supporters.len()
    };
    (responses.clone().rev())
        .map(|(cluster, ..)| (cluster, support(cluster)))
        .max_by_key(|(_, support)| *support)
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tinykv_proto::pdpb;

    use super::*;

    const OURS: u64 = 7;
    const THEIRS: u64 = 8;
    const GIVEN: [&str; 3] = ["a:1", "b:1", "c:1"];
    const TIMEOUT: Duration = Duration::from_secs(120);

    /// The address of a response, its cluster, and the members that it lists.
    type Response = (&'static str, u64, [&'static str; 3]);

    /// Returns the chosen cluster and the number of responses read. Other addresses stay silent.
    async fn choose(given: &[&str], responses: &[Response]) -> (Option<u64>, usize) {
        let parse = |text: &str| text.parse::<Address>().expect("an address");
        let member = |address| pdpb::Member {
            client_urls: vec![format!("http://{address}")],
            ..Default::default()
        };
        let answers = responses.iter().map(|&(address, cluster_id, listed)| {
            let response = GetMembersResponse {
                header: Some(pdpb::ResponseHeader {
                    cluster_id,
                    ..Default::default()
                }),
                members: listed.map(member).to_vec(),
                ..Default::default()
            };
            (parse(address), Ok(response))
        });
        let mut answers = stream::iter(answers).chain(stream::pending());
        let given: Vec<Address> = given.iter().copied().map(parse).collect();
        let (cluster, read) = choose_cluster(&given, &mut answers, Instant::now() + TIMEOUT).await;
        (cluster, read.len())
    }

    #[tokio::test]
    async fn a_response_that_lists_the_given_addresses_decides_at_once() {
        let responses = GIVEN.map(|address| (address, OURS, GIVEN));
        assert_eq!(choose(&GIVEN, &responses).await, (Some(OURS), 1));
    }

    #[tokio::test]
    async fn another_cluster_at_one_address_of_three_is_never_chosen() {
        // Members advertise the given addresses, or others that lead to the same hosts.
        for ours in [GIVEN, ["x:1", "y:1", "z:1"]] {
            for theirs in [["a:1", "m:1", "n:1"], ["l:1", "m:1", "n:1"]] {
                for position in 0..3 {
                    let mut responses = vec![("b:1", OURS, ours), ("c:1", OURS, ours)];
                    responses.insert(position, ("a:1", THEIRS, theirs));
                    let (cluster, _) = choose(&GIVEN, &responses).await;
                    assert_eq!(cluster, Some(OURS), "{responses:?}");
                }
            }
        }
    }

    #[tokio::test]
    async fn a_lone_response_is_accepted_after_a_wait() {
        let begin = Instant::now();
        let lone = [("c:1", OURS, ["x:1", "y:1", "z:1"])];
        assert_eq!(choose(&GIVEN, &lone).await, (Some(OURS), 1));
        assert!((WAIT_MAX..TIMEOUT / 2).contains(&begin.elapsed()));
    }
}
