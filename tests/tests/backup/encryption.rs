//! Encrypted backups and archives (B14).

use std::fs;

use tinykv_harness::{Cluster, Node, scenario};

use super::{await_cut, cluster, files, fill, start, wait_until};

/// Writes a key file in the log directory. Each key repeats one of the digits.
fn set_keys(cluster: &Cluster, name: &str, digits: &str) {
    let lines = String::from_iter(digits.chars().map(|it| it.to_string().repeat(64) + "\n"));
    fs::write(cluster.log_dir().join(name), lines).expect("written");
}

#[tokio::test]
async fn files_are_encrypted_shared_and_useless_without_their_key() {
    let mut cluster = cluster(1).await;
    fill(&cluster, 1).await;
    cluster.json("backup create plain --wait");
    for name in ["keys", "store-keys"] {
        set_keys(&cluster, name, "1");
    }
    for command in ["backup create b", "archive start a"] {
        cluster.assert_refused(command, "a key that is missing");
    }
    let variable = (
        "TINYKV_BACKUP_KEY_FILE".to_owned(),
        cluster.log_dir().join("store-keys").display().to_string(),
    );
    cluster.site(Node::Store(0)).environment.extend([variable]);
    cluster.kill(Node::Store(0)).expect("killed");
    let cluster = scenario::start(cluster).await.expect("it starts");
    cluster.assert_refused("backup create plain", "is not encrypted");
    assert_eq!(cluster.json("restore plain --dry-run")["equal"], 500);

    cluster.json("archive start a --wait");
    cluster.json("put confidential confidential");
    cluster.json("backup create b --wait");
    fill(&cluster, 1).await;
    assert_eq!(cluster.json("backup create b --wait")["written_bytes"], 0);
    await_cut(&cluster, &cluster);
    for folder in [
        "a/batches",
        "a/bases",
        "a/changes",
        "a/data",
        "b/backups",
        "b/data",
    ] {
        let finished = files(&cluster, folder)
            .into_iter()
            .filter(|it| !it.to_string_lossy().contains('#'));
        let texts = Vec::from_iter(
            finished.map(|it| fs::read(it).expect("read").escape_ascii().to_string()),
        );
        assert!(
            !texts.is_empty()
                && texts
                    .iter()
                    .all(|it| it.contains("tinykv1") && !it.contains("confidential")),
            "{folder}"
        );
    }

    cluster.json("del confidential");
    set_keys(&cluster, "keys", "2");
    for command in [
        "restore b --yes",
        "restore a --at latest --yes",
        "archive verify a",
        "backup verify b",
    ] {
        cluster.assert_refused(command, "a key that is missing");
    }
    cluster.json("archive stop");
    set_keys(&cluster, "keys", "21");
    set_keys(&cluster, "store-keys", "2");
    cluster.assert_refused("restore b --yes", "a key that is missing");
    assert!(files(&cluster, "a/gaps").is_empty() && files(&cluster, "b/damaged").is_empty());

    set_keys(&cluster, "store-keys", "21");
    assert_eq!(cluster.json("restore b")["new"], 1);
    assert_eq!(
        cluster.json("restore a --at latest --prefix k --dry-run")["equal"],
        500
    );
    cluster.json("backup create b --wait");
    set_keys(&cluster, "keys", "2");
    assert_eq!(cluster.json("backup verify b")["keys"], 501);
}

/// Starts a cluster whose store and commands share the key file `keys`.
async fn encrypting_cluster() -> Cluster {
    let mut planned = Cluster::new(crate::binary(), 1, 1).expect("a plan");
    set_keys(&planned, "keys", "1");
    let file = planned.log_dir().join("keys").display().to_string();
    planned.add_arguments(Node::Store(0), &["--backup-key-file", &file]);
    start(planned).await
}

#[tokio::test]
async fn lists_show_the_keys_and_a_plain_backup_is_refused_beside_them() {
    let (encrypting, plain) = tokio::join!(encrypting_cluster(), cluster(1));
    encrypting.json("put price real");
    plain.json("put price fake");
    for (cluster, keys) in [(&encrypting, 1), (&plain, 0)] {
        cluster.json("archive start a --wait");
        let outcomes = [
            cluster.json("backup create b --wait"),
            cluster.json("backup list b")[0].take(),
            cluster.json("backup show b")["backup"].take(),
            cluster.json("archive status a"),
        ];
        for outcome in outcomes {
            let ids = outcome["key_ids"].as_array();
            assert_eq!(ids.map(Vec::len), Some(keys), "{outcome}");
        }
    }

    let copy = |folder: &str| {
        for file in files(&plain, folder) {
            let name = file.file_name().expect("a name");
            fs::copy(&file, encrypting.log_dir().join(folder).join(name)).expect("copied");
        }
    };
    copy("b/backups");
    copy("b/data");
    for command in ["restore b --yes", "backup verify b"] {
        encrypting.assert_refused(command, "was not encrypted under that name");
    }
    for cluster in [&encrypting, &plain] {
        cluster.json("archive stop");
    }
    for folder in ["a/batches", "a/bases", "a/data"] {
        copy(folder);
    }
    let restore = encrypting.ctl(&["restore", "a", "--at", "latest", "--yes"]);
    assert!(!restore.status.success());
    assert_eq!(encrypting.json("get price")[0]["value"], "real");
}

#[tokio::test]
async fn an_archive_needs_no_key_that_its_status_does_not_show() {
    let cluster = encrypting_cluster().await;
    fill(&cluster, 1).await;
    cluster.json("archive start a --keep 10s --wait");
    let old = cluster.json("archive status a")["key_ids"][0].take();
    set_keys(&cluster, "keys", "21");
    wait_until("the old key is retired", || {
        cluster.ctl(&["del", "nothing"]);
        let status = cluster.ctl(&["archive", "status", "a"]);
        let shown = String::from_utf8_lossy(&status.stdout);
        status.status.success() && !shown.contains(old.as_str().expect("an id"))
    });
    set_keys(&cluster, "keys", "2");
    let plan = cluster.json("restore a --at latest --dry-run");
    assert_eq!(plan["equal"], 500);
}
