//! Restores the backups and archives of every release.

use tinykv_harness::{Cluster, Node};

use super::sample::compare;
use super::{archive, binary, users, versions_with};

#[test]
fn a_backup_of_every_version_restores() {
    for version in versions_with("backup.tar.zst") {
        // A saved rule asks for three stores.
        let mut cluster = Cluster::new(binary(), 1, 3).expect("a plan");
        cluster.start_stores(3);
        archive::unpack(&version.join("backup.tar.zst"), cluster.log_dir()).expect("an archive");
        let backup = cluster.log_dir().join("backup").display().to_string();
        cluster.ctl_ok(&["restore", &backup]);
        if cluster.json(&format!("backup list {backup}"))[0]["with_users"] == true {
            cluster.ctl_ok(&[
                "restore",
                &backup,
                "--with-users",
                "--with-settings",
                "--yes",
            ]);
            assert_eq!(
                cluster.json("user list"),
                users(&version.join("users.json"))
            );
            assert!(cluster.ctl_ok(&["rule", "list"]).contains("item/"));
        }
        let expected = archive::read(&version.join("backup.jsonl.zst")).expect("its content");
        assert_eq!(compare(&cluster, &[], &expected), Ok(()));
    }
}

#[test]
fn an_encrypted_backup_of_every_version_restores() {
    assert_encrypted_samples_restore("restore backup");
}

#[test]
fn an_encrypted_archive_of_every_version_restores() {
    assert_encrypted_samples_restore("restore archive --at latest");
}

/// Runs `command` on an empty cluster, in a directory with the contents of `encrypted.tar.zst`.
fn assert_encrypted_samples_restore(command: &str) {
    for version in versions_with("encrypted.tar.zst") {
        let mut cluster = Cluster::new(binary(), 1, 1).expect("a plan");
        archive::unpack(&version.join("encrypted.tar.zst"), cluster.log_dir()).expect("an archive");
        // The harness gives the file of this name to `tinykv-ctl`.
        let keys = cluster.log_dir().join("keys");
        std::fs::rename(cluster.log_dir().join("sample.key"), &keys).expect("the key");
        let variable = (
            "TINYKV_BACKUP_KEY_FILE".to_owned(),
            keys.display().to_string(),
        );
        cluster.site(Node::Store(0)).environment.extend([variable]);
        cluster.start_stores(1);

        cluster.json(command);
        let expected = archive::read(&version.join("values.jsonl.zst")).expect("its content");
        assert_eq!(compare(&cluster, &[], &expected), Ok(()));
    }
}
