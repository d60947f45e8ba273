//! Upgrades a standby and then its primary, which share an archive of cluster version 8.

use std::process::Command;

use tinykv_harness::fixtures::await_cut;
use tinykv_harness::{Tmpfs, network};
use tinykv_process::version::CLUSTER_VERSION_MAX;

use super::sample::{Sample, start_at};
use super::{LAST_RELEASE, release};

#[test]
fn an_upgraded_standby_follows_an_old_archive_and_takes_over() {
    network::within("an old primary with its standby", |_| {
        let sample = Sample::unpack(&release(LAST_RELEASE), "sites");
        // Both clusters have stored the path `/run/archive`. Only this thread and its children see the mount.
        let run = Tmpfs("/run".into());
        assert!(run.mount("size=256m"));
        let mut copy = Command::new("cp");
        copy.arg("-r").arg(sample.path("archive")).arg(&run.0);
        assert!(copy.status().expect("cp runs").success());

        // The archive has only what the old primary wrote.
        let mut standby = sample.cluster("standby");
        start_at(&mut standby, CLUSTER_VERSION_MAX);
        standby.assert_refused("get archived/last", "is a standby");

        // The expected records lack the collection whose import was interrupted.
        let mut primary = sample.cluster("primary");
        start_at(&mut primary, CLUSTER_VERSION_MAX);
        sample.assert_equal(&primary);
        primary.json("put upgraded yes");
        await_cut(&standby, &primary);

        primary.json("archive switch-over --yes");
        assert_eq!(standby.json("standby promote --yes")["is_complete"], true);
        assert_eq!(standby.json("get upgraded")[0]["value"], "yes");
        standby.json("del upgraded");
        sample.assert_equal(&standby);
    });
}
