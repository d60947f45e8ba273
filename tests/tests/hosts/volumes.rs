//! Processes that return under their names without their volumes.

use super::*;

/// Kills a process and takes its directory away.
fn unmount(cluster: &mut Cluster, node: Node) {
    cluster.kill(node).expect("killed");
    let dir = cluster.data_dir(node);
    std::fs::rename(dir, dir.with_extension("away")).expect("moved");
}

/// Restarts a process with the directory that [`unmount`] has taken.
fn remount(cluster: &mut Cluster, node: Node) {
    cluster.kill(node).expect("killed");
    let dir = cluster.data_dir(node);
    std::fs::remove_dir_all(dir).expect("removed");
    std::fs::rename(dir.with_extension("away"), dir).expect("moved");
    cluster.start(node).expect("started");
}

#[track_caller]
fn until_unready(cluster: &Cluster, node: Node, reason: &str) {
    until(cluster, || {
        within_limit(async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let page = http::get_with_status(cluster.address(node), "/readyz").await;
            Ok(page.is_ok_and(|(status, body)| status == 503 && body.contains(reason)))
        })
    });
}

#[test]
fn empty_members_found_no_second_cluster() {
    on_hosts(3, |cluster, _| {
        cluster.ctl_ok(&["put", "key", "1"]);
        let members @ [first, second, third] = [0, 1, 2].map(Node::Placement);
        for member in members {
            until_ready(cluster, member);
        }
        for member in members {
            unmount(cluster, member);
            cluster.add_arguments(member, &["--founding-delay-ms=60000"]);
        }
        cluster.start_all().expect("started");
        for member in members {
            until_unready(cluster, member, "is running, so no new cluster is founded");
        }
        remount(cluster, first);
        until_unready(
            cluster,
            third,
            "placement-1.test:2379: it belongs to a group",
        );
        remount(cluster, second);
        until_ready(cluster, third);

        // The new member keeps its command line, and its vote counts.
        cluster.kill(third).expect("killed");
        cluster.start(third).expect("started");
        until_ready(cluster, third);
        cluster.kill(first).expect("killed");
        cluster.poll_until(&["get", "key"], |_| true);
    });
}

#[test]
fn a_store_is_replaced_only_once_its_regions_can_spare_it() {
    on_hosts(1, |cluster, _| {
        assert_eq!(redis(cluster, 0, "SET key 1"), Answer::ok());
        let (pair, ids) = ([1, 2].map(Node::Store), [1, 2].map(|it| id_of(cluster, it)));
        for store in pair {
            unmount(cluster, store);
        }
        cluster.start_all().expect("started");
        for store in pair {
            until_unready(cluster, store, "replacing the former store");
        }
        diagnosis::until_printed(cluster, "status", "is being replaced by store");

        remount(cluster, pair[0]);
        until_ready(cluster, pair[1]);
        cluster.poll_until(&["status"], |_| true);
        let [returned, new] =
            pair.map(|it| cluster.json(&format!("store label {}", cluster.address(it))));
        assert_eq!(returned["id"], ids[0]);
        assert_ne!(new["id"], ids[1]);
        assert_eq!(redis(cluster, 2, "GET key"), Answer::bulk("1"));
    });
}
