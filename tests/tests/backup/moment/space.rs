//! The files that a backup pins do not keep a full disk from taking writes again (D8).

use tinykv_client::Bytes;
use tinykv_env::Prng;
use tinykv_harness::{Cluster, Node, Tmpfs, skip};

use super::super::{bucket, client, start, wait_until};
use super::HeldBackup;

const MIB: usize = 1 << 20;
const DATA_MIB: usize = 128;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_full_disk_drops_the_moment_and_the_backup_starts_again() {
    let planned = Cluster::new(crate::binary(), 1, 1).expect("a plan");
    let planned = planned.with_store_arguments(&["--memory=256MiB"]);
    let Some(disk) = Tmpfs::create(planned.data_dir(Node::Store(0)), 2 << 30) else {
        return skip("a backup on a full disk", "mounting a tmpfs needs root");
    };
    let cluster = start(planned).await;
    let (bucket, _server) = bucket::start(&cluster).await;
    let (raw, mut random) = (client(&cluster.placements()), Prng::new(1));
    for number in 0..DATA_MIB {
        let mut value = vec![0; MIB];
        random.fill(&mut value);
        let written = raw.put(format!("k4/{number:03}"), Bytes::from(value));
        written.await.expect("written");
    }
    // The backup is held at the first region, so it has not begun to read the large one.
    cluster.json("put k0 kept");
    let backup = HeldBackup::start(&cluster, &bucket);

    disk.leave_free(4 * MIB as u64);
    let full_bytes = disk.used_bytes();
    cluster.json("del --prefix k4/ --yes");
    wait_until("the deleted keys leave the disk", || {
        disk.used_bytes() + ((DATA_MIB / 2 * MIB) as u64) < full_bytes
    });
    cluster.poll_until(&["put", "k1", "later"], |_| true);

    let done = backup.finish(&cluster);
    let lost = done["lost_moments"].to_string();
    assert!(lost.contains("its disk is nearly full"), "{done}");
}
