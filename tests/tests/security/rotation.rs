//! Migrates a cluster from plaintext to TLS and rotates all certificates, under a workload in which
//! no call may fail.

use std::time::Duration;

use nix::sys::signal::Signal;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use tinykv_client::Credentials;
use tinykv_harness::exact::ExactLoad;

use super::Secured;
use super::callers::page;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_call_fails_while_enabling_tls_or_rotating_certificates() {
    let mut secured = Secured::planned(3, 3).await;
    secured.cluster.start_all().expect("they start");
    secured.until_healthy().await;

    let load = secured.load(Credentials::default()).await;
    secured.restart_in_turn("optional").await;
    secured.finish(load).await;

    secured.save_profile().await;
    secured.done("user add admin admin --cluster").await;
    secured
        .done("user add app write --prefix k --password")
        .await;
    let load = secured.load(secured.password("app")).await;
    secured.restart_in_turn("required").await;
    secured.done("auth enable").await;
    let token = secured.done("user password app --token --keep-old").await;
    secured.finish(load).await;

    let load = secured
        .load(Credentials::token(secured.tls(), &token).expect("a token"))
        .await;
    secured.done("user password app --drop-old").await;
    secured
        .refused("--user app get k000", "password or token is wrong")
        .await;
    secured.done("cert issue app").await;
    secured.done("cert rotate").await;
    secured.until_all_show("TinyKV authority", 2).await;
    std::fs::copy(secured.file("certs/ca.crt"), secured.file("both.crt")).expect("a copy");
    secured.done("cert issue admin --replace").await;
    secured
        .done("cert issue process --host 127.0.0.1 --days 29 --replace")
        .await;
    let named = async || {
        secured
            .ctl("status")
            .await
            .stdout
            .escape_ascii()
            .to_string()
            .matches("which expires at")
            .count()
            == 6
    };
    secured
        .until("status names each new certificate", named)
        .await;
    let old = "--tls-ca both.crt --tls-cert certs/app.crt --tls-key certs/app.key";
    secured.done(&format!("{old} get k000")).await;
    secured.done("cert retire").await;
    secured.until_all_show("TinyKV authority", 1).await;
    secured
        .refused(&format!("{old} store list"), "no placement member answers")
        .await;
    // Restarting forces new connections, whose other ends use certificates that they reloaded at
    // run time.
    secured.restart_in_turn("required").await;
    secured.finish(load).await;
}

impl Secured {
    async fn load(&self, credentials: Credentials) -> ExactLoad {
        let (writing, reading) = (self.client(credentials.clone()), self.client(credentials));
        ExactLoad::start(&writing, &reading, 2)
            .await
            .expect("the first calls")
    }

    async fn finish(&self, load: ExactLoad) {
        let calls = load.calls();
        let more = self.until("more calls", async || load.calls() > calls + 20);
        let _told_below = tokio::time::timeout(Duration::from_secs(20), more).await;
        let seen = load.stop().await;
        assert!(
            seen.as_ref().is_ok_and(|it| it.writes > 0),
            "{seen:?}\n{}",
            self.cluster.logs()
        );
        println!("{seen:?}");
    }

    async fn restart_in_turn(&mut self, mode: &str) {
        for node in self.cluster.nodes() {
            self.cluster.signal(node, Signal::SIGTERM).expect("it runs");
            let status = self.cluster.wait_for_exit(node).await.expect("it ends");
            assert!(status.success(), "{}", self.cluster.logs());
            self.set_tls(node, mode);
            self.cluster.start(node).expect("it starts");
            self.until_healthy().await;
        }
    }

    async fn until_all_show(&self, certificate: &str, count: usize) {
        for node in self.cluster.nodes() {
            let (admin, address) = (self.certificate("admin"), self.cluster.address(node));
            let shows = async || {
                page(&admin, address, "/metrics")
                    .await
                    .matches(certificate)
                    .count()
                    == count
            };
            self.until("the authorities are loaded", shows).await;
        }
    }
}

#[tokio::test]
async fn a_renewal_cannot_lock_clients_out() {
    let secured = Secured::running().await;
    let hosts =
        || tinykv_tls::hosts(&std::fs::read(secured.file("certs/process.crt")).expect("a file"));
    let before = hosts();
    assert!(before.as_ref().is_some_and(|it| !it.is_empty()));
    secured.done("cert issue process --replace").await;
    assert_eq!(hosts(), before);
    secured
        .refused(
            "cert issue admin --replace --host localhost",
            "a user's certificate",
        )
        .await;
    renewals_keep_the_rights_of_external_certificates(&secured).await;

    // A process would not start with these files.
    for kind in ["crt", "key"] {
        let (from, to) = (
            format!("certs/admin.{kind}"),
            format!("certs/process.{kind}"),
        );
        std::fs::copy(secured.file(&from), secured.file(&to)).expect("copied");
    }
    let is_refused = async || {
        let output = secured.ctl("status -o table").await;
        String::from_utf8_lossy(&output.stdout).contains("is a user's certificate")
    };
    secured.until("the refusal in the status", is_refused).await;
    secured.done("put a/renewed 1").await;
}

async fn renewals_keep_the_rights_of_external_certificates(secured: &Secured) {
    let key = |name| KeyPair::from_pem(&secured.text(name)).expect("a key");
    let issuer = Issuer::from_ca_cert_pem(&secured.text("certs/ca.crt"), key("certs/ca.key"));
    let issuer = issuer.expect("the authority");
    let sign = |name: &str, usages| {
        let mut params = CertificateParams::new(["app.example".to_owned()]).expect("a host");
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = usages;
        let signed = params.signed_by(&key("certs/writer.key"), &issuer);
        let pem = signed.expect("signed").pem();
        std::fs::write(secured.file("certs/writer.crt"), pem).expect("written");
    };
    for (usages, hosts) in [
        (vec![ClientAuth], &[][..]),
        (vec![ClientAuth, ServerAuth], &["app.example"]),
        (vec![], &["app.example"]),
    ] {
        sign("writer", usages);
        let renewal = "cert issue writer --replace";
        secured
            .refused(&format!("{renewal} --host a"), "a user's certificate")
            .await;
        secured.done(renewal).await;
        let renewed = tinykv_tls::hosts(secured.text("certs/writer.crt").as_bytes());
        assert_eq!(renewed.expect("a certificate"), hosts);
        let writer = secured.client(secured.certificate("writer"));
        writer.put("a/1", "own").await.expect("granted");
        writer.get("b/1").await.expect_err("not granted");
    }
    sign("reader", vec![ClientAuth]);
    secured
        .refused("cert issue writer --replace", "identifies \"reader\"")
        .await;
}
