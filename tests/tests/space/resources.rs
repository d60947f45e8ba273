//! `status`, `doctor` and the metrics name the resource that a process has run out of.

use std::net::TcpStream;

use tinykv_harness::{Cluster, Node, Tmpfs, http, scenario, skip};

use super::{MIB, output, planned, wait_until};
use crate::within_limit;

const MEMBER: Node = Node::Placement(0);
const STORE: Node = Node::Store(0);

/// Returns whether both commands print `problem`, and the node's metric shows the resource as exhausted.
fn is_reported(cluster: &Cluster, node: Node, resource: &str, problem: &str) -> bool {
    let series = format!("tinykv_resource_is_exhausted{{resource=\"{resource}\"}} 1");
    ["status", "doctor"].map(|it| output(cluster, it).contains(problem)) == [true; 2]
        && within_limit(http::get(cluster.address(node), "/metrics")).contains(&series)
}

#[test]
fn each_exhausted_resource_is_named_and_a_full_disk_only_postpones_a_start() {
    let mut cluster = planned(1);
    let disks = [MEMBER, STORE].map(|it| Tmpfs::create(cluster.data_dir(it), 1_024 * MIB));
    let [Some(member_disk), Some(store_disk)] = disks else {
        return skip("exhausted resources", "mounting a tmpfs needs root");
    };
    cluster.site(STORE).open_files_max = Some((256, 256));
    let mut cluster = within_limit(scenario::start(cluster));
    cluster.json("config set replica_count 1");

    // All shortages begin together, so that their delays overlap.
    assert!(store_disk.mount("remount,nr_inodes=60"));
    let connect = |_| TcpStream::connect(&cluster.resp()[0]).expect("connected");
    let clients = Vec::from_iter((0..50).map(connect));
    wait_until(&cluster, || {
        member_disk.leave_free(0);
        is_reported(&cluster, MEMBER, "disk", "has no space on its disk")
            && is_reported(&cluster, STORE, "inodes", "has no inodes")
            && is_reported(&cluster, STORE, "redis_connections", "for Redis clients;")
    });

    drop(clients);
    assert!(store_disk.mount("remount,nr_inodes=10000"));
    cluster.kill(MEMBER).expect("killed");
    member_disk.leave_free(0);
    cluster.start(MEMBER).expect("started");
    let exit = within_limit(async { Ok(cluster.wait_for_exit(MEMBER).await) });
    assert_eq!(exit.expect("exited").code(), Some(75), "{}", cluster.logs());

    member_disk.leave_free(500 * MIB);
    cluster.start(MEMBER).expect("started");
    wait_until(&cluster, || cluster.ctl(&["status"]).status.success());
}
