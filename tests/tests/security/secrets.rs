//! Data directories are closed to other accounts, and no message repeats a secret (P6).

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use tokio::process::Command;

use super::{PROGRAM, Secured};

const SECRET: &str = "MarkedSecret";

fn set_mode(secured: &Secured, name: &str, mode: u32) {
    fs::set_permissions(secured.file(name), Permissions::from_mode(mode)).expect(name);
}

#[tokio::test]
async fn a_new_data_directory_is_closed_and_doctor_names_an_open_one() {
    let secured = Secured::planned(1, 1).await;
    fs::create_dir_all(secured.file("store-1")).expect("an operator prepares it");
    set_mode(&secured, "store-1", 0o755);
    let secured = secured.start().await;
    let mode = |name| {
        fs::metadata(secured.file(name))
            .expect(name)
            .permissions()
            .mode()
            & 0o777
    };
    assert_eq!(["placement-1", "store-1"].map(mode), [0o700, 0o750]);

    let warns = async || {
        let findings = secured.ctl("doctor").await.stdout;
        String::from_utf8_lossy(&findings).contains("chmod o= ")
    };
    set_mode(&secured, "", 0o755);
    assert!(!warns().await);
    set_mode(&secured, "store-1", 0o755);
    let dir = secured.file("store-1");
    let is_open = |path: &std::path::Path| {
        fs::metadata(path).is_ok_and(|it| it.permissions().mode() & 0o001 != 0)
    };
    assert_eq!(warns().await, dir.ancestors().all(is_open));
    set_mode(&secured, "", 0o700);
    assert!(!warns().await);
}

#[tokio::test]
async fn a_secret_in_place_of_its_file_is_not_repeated() {
    let secured = Secured::planned(1, 1).await;
    let tls = "--tls-ca certs/ca.crt --tls-cert certs/process.crt";
    let store = "role-store --data-dir unused --addr 127.0.0.1:0";
    let pem = format!("-----BEGIN PRIVATE KEY-----\nMC4/{SECRET}\n-----END PRIVATE KEY-----");
    let json = format!(r#"{{"private_key": "{SECRET}"}}"#);
    let settings = format!("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY={SECRET}");
    for (variable, value, line) in [
        ("TINYKV_TLS_KEY", &*pem, format!("status {tls}")),
        ("TINYKV_TLS_KEY", &pem, "--help".to_owned()),
        ("TINYKV_TLS_KEY", &pem, format!("{store} {tls}")),
        (
            "TINYKV_RESP_PASSWORD_FILE",
            SECRET,
            format!("{store} --resp-addr 127.0.0.1:0"),
        ),
        (
            "TINYKV_TOKEN",
            SECRET,
            "status --tls-ca certs/ca.crt".to_owned(),
        ),
        ("UNUSED", "", format!("status --token-file {SECRET}")),
        (
            "UNUSED",
            "",
            format!("status -u https://admin:{SECRET}@127.0.0.1:1"),
        ),
        ("UNUSED", "", format!("user password admin {SECRET}")),
        (
            "UNUSED",
            "",
            format!("status --user a --password-file {SECRET}"),
        ),
        (
            "TINYKV_BACKUP_KEY_FILE",
            SECRET,
            "backup list place".to_owned(),
        ),
        (
            "TINYKV_BACKUP_CREDENTIALS",
            &settings,
            "backup list s3://bucket".to_owned(),
        ),
        (
            "GOOGLE_APPLICATION_CREDENTIALS",
            &json,
            "backup list gs://bucket".to_owned(),
        ),
    ] {
        let mut command = Command::new(PROGRAM);
        command.args(line.split(' ')).env(variable, value);
        command.env("TINYKV_PLACEMENT", secured.cluster.placements().join(","));
        command.env("XDG_CONFIG_HOME", secured.file("config"));
        let output = command.current_dir(secured.file("")).output().await;
        let output = output.expect("it runs");
        assert_eq!(output.status.success(), line == "--help", "{line}");
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        assert!(
            !printed.is_empty() && !printed.contains(SECRET),
            "{line}: {printed}"
        );
        assert!(
            line == "--help" || !printed.contains("Usage"),
            "{line}: {printed}"
        );
    }
}
