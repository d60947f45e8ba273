//! A restore without `--yes` does not overwrite keys that are written after its counting pass.

use tinykv_backup::{Cluster, Location, Pass, Restore};
use tinykv_client::Bytes;
use tinykv_client::placement::Link;

use super::{PATIENCE, cluster, fill};

#[tokio::test]
async fn restore_keeps_values_written_before_its_write_pass() {
    let cluster = cluster(1).await;
    fill(&cluster, 1).await;
    cluster.ctl_ok(&["txn", "put", "t1", "old", "t2", "old"]);
    let url = cluster.json("backup create b --wait")["url"].clone();
    cluster.ctl_ok(&["put", "new/k250", "client"]);
    cluster.ctl_ok(&["txn", "put", "new/t1", "client"]);

    let place = Location::open(url.as_str().expect("a URL")).expect("a place");
    let restore = Restore {
        nearby: &place,
        cluster: &Cluster::new(Link::new(&cluster.placements(), PATIENCE)),
        manifest: &place.manifest(None).await.expect("a backup"),
        place: &place,
        prefix: Bytes::new(),
        new_prefix: Bytes::from("new/"),
    };
    let written = restore.run(Pass::Add, |_, _| {}).await.expect("restored");
    assert_eq!((written.keys, written.different), (502, 2));
    assert!(cluster.ctl_ok(&["get", "new/k250"]).contains("client"));
    assert!(cluster.ctl_ok(&["txn", "get", "new/t1"]).contains("client"));
    assert_eq!(cluster.json("restore b --to new/ --dry-run")["equal"], 500);
}
