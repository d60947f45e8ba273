//! Tests a group of three, in which each leader continues ids and timestamps where the previous one
//! stopped (M9).

use tinykv_proto::pdpb;
use tonic::Code;

use super::cluster::{Placement, directory, error, eventually};
use super::timestamps::draw;

/// Returns unused addresses. If another process takes one before a member does, the test fails
/// immediately with a clear message.
pub(crate) fn free_addresses(count: usize) -> Vec<String> {
    let ports = crate::ports::free_ports(count).expect("free ports");
    let address = |port| format!("127.0.0.1:{port}");
    ports.into_iter().map(address).collect()
}

#[tokio::test]
async fn ids_stay_unique_across_leader_changes() {
    let addresses = free_addresses(3);
    let directories = [directory(), directory(), directory()];
    let names = ["a", "b", "c"];
    let entries = names.iter().zip(&addresses);
    let list: Vec<String> = entries
        .map(|(name, address)| format!("{name}=http://{address}"))
        .collect();
    let list = list.join(",");
    let launch = async |member: usize| {
        let flags = [
            "--name",
            names[member],
            "--addr",
            &addresses[member],
            "--initial-cluster",
            &list,
            "--founding-delay-ms=0",
        ];
        Placement::launch(directories[member].path(), &flags).await
    };
    let launched = futures::future::join_all([0, 1, 2].map(&launch)).await;
    let mut members: Vec<_> = launched.into_iter().map(Some).collect();
    let mut ids: Vec<u64> = Vec::new();
    let mut largest = 0;
    let mut cluster_ids = Vec::new();
    for _round in 0..3 {
        // Every member names the same leader; only that one serves.
        let leader = eventually("a leader all agree on", async || {
            let mut named = Vec::new();
            for member in members.iter_mut().flatten() {
                let request = pdpb::GetMembersRequest::default();
                let reply = member
                    .client()
                    .await
                    .get_members(request)
                    .await
                    .ok()?
                    .into_inner();
                member.cluster_id = reply.header?.cluster_id;
                named.push(reply.leader?.member_id);
            }
            named.dedup();
            let [leader] = named[..] else { return None };
            usize::try_from(leader).ok()?.checked_sub(1)
        })
        .await;
        for (position, member) in members.iter().enumerate() {
            let member = member.as_ref().expect("all are up");
            let request = pdpb::AllocIdRequest {
                header: member.header(),
                count: 1,
            };
            let reply = member.client().await.alloc_id(request).await;
            match reply {
                Ok(reply) => {
                    assert_eq!(position, leader, "only the leader serves");
                    let reply = reply.into_inner();
                    assert_eq!(error(reply.header), None);
                    ids.push(reply.id);
                }
                Err(status) => {
                    assert_ne!(position, leader, "{status}");
                    assert_eq!(status.code(), Code::Unavailable);
                }
            }
        }
        let serving = members[leader].take().expect("it leads");
        cluster_ids.push(serving.cluster_id);
        for (first, last) in draw(&serving, &[1, 1_000, 262_144]).await {
            assert!(first > largest, "{first} after {largest}");
            largest = last;
        }
        ids.extend(serving.ids(5).await);
        serving.stop().await;
        // The others continue without the member. It then restarts as a follower.
        let next = members.iter_mut().flatten().next().expect("two are left");
        eventually("another leader", async || {
            let request = pdpb::GetMembersRequest::default();
            let reply = next
                .client()
                .await
                .get_members(request)
                .await
                .ok()?
                .into_inner();
            (reply.leader?.member_id != leader as u64 + 1).then_some(())
        })
        .await;
        members[leader] = Some(launch(leader).await);
    }
    let mut sorted = ids.clone();
    sorted.sort_unstable();
    sorted.dedup();
    assert_eq!(sorted.len(), ids.len(), "an id came twice: {ids:?}");
    cluster_ids.dedup();
    assert_eq!(cluster_ids.len(), 1, "one cluster, one id");
    for member in members.into_iter().flatten() {
        member.stop().await;
    }
}
