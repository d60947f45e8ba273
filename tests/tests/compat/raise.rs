//! The automatic raise of an older cluster, while one of its processes is absent or runs an old program.
//!
//! If `TINYKV_TEST_OLD_CTL` names the last release's `tinykv-ctl`, as in `.ci/long upgrade`, that program
//! takes part too, and a store is missing from the sample of every older release.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tinykv_harness::fixtures::within_limit;
use tinykv_harness::{Cluster, Node, health, http, scenario};
use tinykv_process::version::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN};
use tinykv_proto::metapb;
use tinykv_proto::pdpb::pd_client::PdClient;
use tinykv_proto::pdpb::{PutStoreRequest, RequestHeader};
use tinykv_proto::peer::deliver_request::Kind;
use tinykv_proto::peer::peer_client::PeerClient;
use tinykv_proto::peer::{DeliverRequest, Hello};

use super::sample::{
    IdentityFile, PATIENCE, Sample, await_condition, await_version, isolated, start_at,
};
use super::{LAST_RELEASE, binary, release, versions_with};

/// The cluster version of the sample `unraised`.
const UNRAISED_VERSION: u32 = 5;

/// The parts of the message for a cluster that cannot be raised yet: the cause, and the two ways.
const ADVICE: [&str; 3] = [
    "the cluster is at version 5",
    "stop all processes and start them with this release",
    "roll to release 0.1.5",
];

/// The version in the hello of every release up to 0.1.5.
const OLD_WIRE_VERSION: u32 = 1;

/// The exit code of a process that its cluster refuses.
const REFUSED_EXIT_CODE: i32 = 3;

fn old_program() -> Option<PathBuf> {
    std::env::var_os("TINYKV_TEST_OLD_CTL").map(PathBuf::from)
}

#[test]
fn a_missing_store_does_not_stop_the_raise_and_returns_only_with_the_new_program() {
    let mut older = versions_with("cluster.tar.zst");
    older.retain(|it| !it.ends_with(LAST_RELEASE));
    if old_program().is_none() {
        // Each raise waits five seconds for the missing store.
        older = vec![release("9137c89")];
    }
    isolated(|| {
        for release in older {
            let sample = Sample::unpack(&release, "cluster");
            let mut cluster = sample.cluster("data");
            let missing = Node::Store(0);
            start_all_but(&mut cluster, missing);
            await_version(&cluster, CLUSTER_VERSION_MAX);
            sample.assert_equal(&cluster);
            assert!(IdentityFile::of(&cluster, missing).format < CLUSTER_VERSION_MIN);

            // The store returns with its old program, which nothing in its directory stops.
            let registration = within_limit(register_as_old(&cluster, missing));
            assert!(
                registration.contains("knows version 9 at most"),
                "{registration}"
            );
            let hello = within_limit(greet_as_old(&cluster, missing, Node::Store(1)));
            assert!(hello.contains("too old for this cluster"), "{hello}");
            if let Some(old) = old_program() {
                cluster.set_program(missing, &old);
                cluster.start(missing).expect("started");
                let exit = within_limit(async {
                    let exit = cluster.wait_for_exit(missing).await;
                    exit.map_err(|error| error.to_string())
                });
                assert_eq!(exit.code(), Some(REFUSED_EXIT_CODE), "{}", cluster.logs());
                cluster.set_program(missing, binary());
            }

            // With another store down, the majorities of its regions need the one that has returned.
            start_at(&mut cluster, CLUSTER_VERSION_MAX);
            assert_eq!(
                IdentityFile::of(&cluster, missing).format,
                CLUSTER_VERSION_MAX
            );
            cluster.kill(Node::Store(1)).expect("killed");
            sample.assert_equal(&cluster);
        }
    });
}

#[test]
fn a_partly_upgraded_cluster_names_both_ways_and_waits_for_all_members() {
    isolated(|| {
        let sample = Sample::unpack(&release(LAST_RELEASE), "unraised");
        let mut cluster = sample.cluster("data");
        if let Some(old) = old_program() {
            for node in cluster.nodes() {
                cluster.set_program(node, &old);
            }
            start_at(&mut cluster, UNRAISED_VERSION);
            // The first process of a rolling upgrade waits, and the others serve. It can go back.
            for node in [Node::Store(0), Node::Placement(0)] {
                restart_with(&mut cluster, node, binary());
                await_reason(&cluster, &[node], &ADVICE);
                // Stores of the last release cannot export one moment.
                sample.assert_export_equals(&cluster, &["--per-page"]);
                restart_with(&mut cluster, node, &old);
                start_at(&mut cluster, UNRAISED_VERSION);
            }
            cluster.kill_all().expect("killed");
            for node in cluster.nodes() {
                cluster.set_program(node, binary());
            }
        }

        start_all_but(&mut cluster, Node::Placement(2));
        let members = [Node::Placement(0), Node::Placement(1)];
        for node in members.into_iter().chain([Node::Store(0)]) {
            await_reason(&cluster, &[node], &ADVICE);
        }
        await_reason(&cluster, &members, &["placement-3", "does not answer"]);
        await_version(&cluster, UNRAISED_VERSION);
        let status = cluster.ctl(&["status"]).stdout;
        let status = String::from_utf8_lossy_owned(status);
        assert!(status.contains(ADVICE[2]), "{status}");
        assert!(!status.contains("check its --placement"), "{status}");
        for node in cluster.nodes() {
            // The old programs can still start.
            let format = IdentityFile::of(&cluster, node).format;
            assert_eq!(format, UNRAISED_VERSION, "{node:?}");
        }

        start_at(&mut cluster, CLUSTER_VERSION_MAX);
        sample.assert_equal(&cluster);
    });
}

fn start_all_but(cluster: &mut Cluster, absent: Node) {
    for node in cluster.nodes().into_iter().filter(|it| *it != absent) {
        cluster.start(node).expect("started");
    }
}

/// Stops a process gracefully, and starts `program` on its data.
fn restart_with(cluster: &mut Cluster, node: Node, program: &Path) {
    within_limit(scenario::stop(cluster, node));
    cluster.set_program(node, program);
    cluster.start(node).expect("started");
}

/// Waits until one of `nodes` is not ready, for a reason that has all `parts`.
fn await_reason(cluster: &Cluster, nodes: &[Node], parts: &[&str]) {
    await_condition(cluster, Duration::from_millis(50), async || {
        for node in nodes {
            let page = http::get_with_status(cluster.address(*node), "/readyz").await;
            if let Ok((503, reason)) = page
                && parts.iter().all(|part| reason.contains(part))
            {
                return true;
            }
        }
        false
    });
}

/// Registers the next start of a store as release 0.1.5 does, and returns the refusal.
async fn register_as_old(cluster: &Cluster, store: Node) -> Result<String, String> {
    let identity = IdentityFile::of(cluster, store).identity;
    let request = PutStoreRequest {
        header: Some(RequestHeader {
            cluster_id: identity.cluster_id,
            sender_id: identity.member_id,
            sender_incarnation: identity.incarnation,
            sender_start: identity.start_number + 1,
            ..RequestHeader::default()
        }),
        store: Some(metapb::Store {
            id: identity.member_id,
            address: cluster.address(store).to_owned(),
            ..metapb::Store::default()
        }),
        cluster_version_max: CLUSTER_VERSION_MIN,
        ..PutStoreRequest::default()
    };
    let url = format!("http://{}", cluster.address(Node::Placement(0)));
    let mut placement = PdClient::connect(url).await.expect("placement listens");
    let response = placement.put_store(request).await.expect("a response");
    let refusal = response.into_inner().header.and_then(|it| it.error);
    let message = refusal.map(|it| it.message);
    message.ok_or_else(|| "the old store is registered".to_owned())
}

/// Opens a stream of Raft messages between two stores as release 0.1.5 does, and returns the refusal.
async fn greet_as_old(cluster: &Cluster, from: Node, to: Node) -> Result<String, String> {
    let sender = IdentityFile::of(cluster, from).identity;
    let hello = Hello {
        version: OLD_WIRE_VERSION,
        cluster_id: sender.cluster_id,
        from: sender.member_id,
        from_incarnation: sender.incarnation,
        from_start_number: sender.start_number + 1,
        to: IdentityFile::of(cluster, to).identity.member_id,
        ..Hello::default()
    };
    let stream = tokio_stream::iter([DeliverRequest {
        kind: Some(Kind::Hello(hello)),
    }]);
    health::wait_until_healthy(cluster.address(to), PATIENCE).await?;
    let url = format!("http://{}", cluster.address(to));
    let mut peer = PeerClient::connect(url).await.expect("the store listens");
    match peer.deliver(stream).await {
        Ok(_) => Err("the old store's hello is accepted".to_owned()),
        Err(status) => Ok(status.message().to_owned()),
    }
}
