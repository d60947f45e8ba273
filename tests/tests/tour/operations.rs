//! Tests encrypted backups, clones, TLS with grants, and rolling restarts. `drills` covers archives and
//! standbys, and `command_line` imports and exports.

use std::path::PathBuf;

use tinykv_harness::{Cluster, network, scenario};

use crate::{binary, within_limit};

/// Plans one member and one store, which get the files of the log directory that `variables` name.
fn planned_with_files(variables: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::new(binary(), 1, 1).expect("a plan");
    for (name, file) in variables {
        let path = cluster.log_dir().join(file).display().to_string();
        for node in cluster.nodes() {
            let variable = ((*name).to_owned(), path.clone());
            cluster.site(node).environment.push(variable);
        }
    }
    cluster
}

#[test]
fn an_encrypted_backup_restores_only_with_its_key() {
    let mut cluster = planned_with_files(&[("TINYKV_BACKUP_KEY_FILE", "keys")]);
    let keys = cluster.log_dir().join("keys");
    let set_key = |digit: &str| std::fs::write(&keys, digit.repeat(64)).expect("written");
    set_key("1");
    cluster.start_stores(1);
    cluster.json("put order tea");
    cluster.json("backup create backups --wait");
    cluster.json("del order");

    set_key("2");
    cluster.assert_refused("restore backups --yes", "a key that is missing");
    set_key("1");
    assert_eq!(cluster.json("restore backups")["new"], 1);
    assert!(cluster.ctl_ok(&["get", "order"]).contains("tea"));
}

#[test]
fn a_clone_has_the_data_and_none_of_the_later_writes() {
    let mut cluster = planned_with_files(&[]);
    cluster.start_stores(1);
    cluster.json("put order tea");
    let clone = cluster.json("clone create trial");
    cluster.json("put order coffee");

    let address = [clone["placement"].as_str().expect("an address").to_owned()];
    let found = within_limit(async {
        let client = tinykv_harness::load::client(&address, crate::TIME_LIMIT).await?;
        client.get("order").await.map_err(|it| it.to_string())
    });
    cluster.json("clone delete trial --yes");
    assert_eq!(found, Some("tea".into()));
}

#[test]
fn a_user_over_tls_reaches_only_the_granted_prefix() {
    let mut cluster = planned_with_files(&[
        ("TINYKV_TLS_CA", "certs/ca.crt"),
        ("TINYKV_TLS_CERT", "certs/process.crt"),
        ("TINYKV_TLS_KEY", "certs/process.key"),
    ]);
    let by = |user: &str, line: &str| {
        let files = format!("--tls-cert certs/{user}.crt --tls-key certs/{user}.key");
        format!("--tls-ca certs/ca.crt {files} {line}")
    };
    let until_accepted = |cluster: &Cluster, line: String| {
        cluster.poll_until(&Vec::from_iter(line.split(' ')), |_| true);
    };
    cluster.ctl_ok(&["cert", "init", "--host", "127.0.0.1"]);
    cluster.ctl_ok(&["cert", "issue", "shop"]);
    cluster.start_all().expect("started");
    until_accepted(&cluster, by("admin", "put blog/1 news"));
    for line in [
        "user add admin admin --cluster",
        "user add shop write --prefix shop/",
        "auth enable",
    ] {
        until_accepted(&cluster, by("admin", line));
    }

    cluster.json(&by("shop", "put shop/1 tea"));
    cluster.assert_refused(&by("shop", "get blog/1"), "user shop lacks read");
    assert!(!cluster.ctl(&["get", "shop/1"]).status.success());
}

/// `.ci/long upgrade` runs this scenario with the programs of the last release, and so does this test if
/// `TINYKV_TEST_OLD_CTL` names that release's `tinykv-ctl`.
#[test]
fn no_call_fails_while_each_process_is_replaced_in_turn() {
    let old = std::env::var_os("TINYKV_TEST_OLD_CTL").map_or(binary().to_owned(), PathBuf::from);
    let report = network::within_if_possible(|network| {
        within_limit(scenario::upgrade(&old, binary(), 3, 2, network))
    });
    println!("{report:?}");
    assert_eq!(report.replaced, 18, "{report:?}");
}
