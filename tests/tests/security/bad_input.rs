//! Each operator mistake produces an error message that names the problem and its remedy.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt;

use super::Secured;

#[tokio::test]
async fn each_security_misconfiguration_has_a_specific_error() {
    let secured = Secured::running().await;
    secured.expired().await;
    secured.foreign().await;
    set_permissions(
        secured.file("certs/writer.key"),
        Permissions::from_mode(0o644),
    )
    .expect("changed");
    let store = "role-store --addr 127.0.0.1:0 --data-dir unused --tls-ca certs/ca.crt";
    for (certificate, key, sentence) in [
        (
            "certs/process",
            "certs/admin",
            "does not match the certificate",
        ),
        ("certs/writer", "certs/writer", "run `chmod 600"),
        (
            "foreign/process",
            "foreign/process",
            "was not issued by an authority in",
        ),
        ("certs/expired", "certs/expired", "is valid only from"),
    ] {
        for program in [store, "status"] {
            secured
                .refused(
                    &format!("{program} --tls-cert {certificate}.crt --tls-key {key}.key"),
                    sentence,
                )
                .await;
        }
    }
    for (line, sentence) in [
        (store, "TLS needs all of"),
        (
            &format!("{store} --tls-cert certs/admin.crt --tls-key certs/admin.key"),
            "is a user's certificate",
        ),
        (
            "status --tls-ca foreign/ca.crt --user reader",
            "give the cluster's authority",
        ),
        (
            "user grant writer read --prefix a/b",
            "which overlaps read on `a/b`",
        ),
        (
            "user grant writer read",
            "--prefix, --keyspace or --cluster",
        ),
        ("check --tls-ca certs/ca.crt --user reader", "lacks admin"),
        ("user remove admin", "no administrator"),
        ("user revoke admin admin --cluster", "no administrator"),
        ("--user reader scan", "lacks read on the whole range"),
        ("cert init", "use `cert rotate`"),
        ("cert issue admin", "give --replace"),
        ("cert issue ../x", "letters, digits"),
    ] {
        secured.refused(line, sentence).await;
    }
    let profile = secured
        .file("config/tinykv/profiles/default.json")
        .metadata();
    assert_eq!(profile.expect("saved").permissions().mode() & 0o777, 0o600);

    std::fs::write(secured.file("certs/process.crt"), "half a file").expect("written");
    let told = async || {
        secured
            .ctl("status")
            .await
            .stdout
            .escape_ascii()
            .to_string()
            .contains("keeps its former certificates")
    };
    secured.until("status names the file", told).await;
    secured.done("auth disable").await;
    secured.done("cert issue nobody").await;
    let nobody = "--tls-ca certs/ca.crt --tls-cert certs/nobody.crt --tls-key certs/nobody.key";
    for (caller, sentence) in [
        (nobody, "would lock this caller out"),
        ("--user reader", "lacks admin"),
    ] {
        secured
            .refused(&format!("{caller} auth enable"), sentence)
            .await;
    }
}
