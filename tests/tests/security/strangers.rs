//! Tests the limits on unauthenticated connections.

use std::time::Duration;

use futures::future::join_all;
use tinykv_client::Credentials;
use tinykv_harness::Node;
use tokio::time::Instant;

use super::Secured;
use super::callers::{exchange, page};

#[tokio::test]
async fn unauthenticated_clients_are_closed_throttled_limited_and_counted() {
    let mut secured = Secured::running().await;
    let (store, redis) = (
        secured.cluster.stores().remove(0),
        secured.cluster.resp()[0].clone(),
    );
    let (plain, anonymous) = (
        Credentials::default(),
        Credentials::certificate(secured.tls()),
    );
    let endless = format!("*2\r\n$4\r\nauth\r\n$8000000\r\n{}", "x".repeat(1 << 20));
    join_all([
        exchange(&plain, &store, ""),
        exchange(&plain, &store, "\x16\x03"),
        exchange(&anonymous, &store, "GET /metrics HT"),
        exchange(&anonymous, &redis, ""),
        exchange(&anonymous, &redis, &endless),
    ])
    .await;

    // A user's first request may exceed the total that an unauthenticated connection may send.
    let writer = secured.client(secured.password("writer"));
    writer
        .put("a/long", vec![7; 4 << 20])
        .await
        .expect("served");

    let began = Instant::now();
    for _ in 0..8 {
        let answers = exchange(&anonymous, &redis, "auth writer guess\r\nquit\r\n").await;
        assert!(answers.starts_with("-WRONGPASS"), "{answers}");
    }
    assert!(began.elapsed() > Duration::from_millis(1_800));
    let admin = secured.certificate("admin");
    let metrics = page(&admin, &store, "/metrics").await;
    for (reason, count) in [
        ("no_identity_in_time", 4),
        ("handshake", 1),
        ("wrong_secret", 8),
    ] {
        let line = format!("tinykv_security_refusals_total{{reason=\"{reason}\"}} {count}\n");
        assert!(
            metrics.contains(&line),
            "{line}{}",
            secured.text("store-1/audit.log")
        );
    }

    let limit = ("TINYKV_CONNECTIONS_PER_ADDRESS".to_owned(), "5".to_owned());
    secured.cluster.site(Node::Store(0)).environment.push(limit);
    secured.cluster.kill(Node::Store(0)).expect("it ends");
    secured.cluster.start(Node::Store(0)).expect("it starts");
    secured.until_healthy().await;
    let opened = join_all((0..20).map(|_| admin.open(&redis))).await;
    assert!((1..=5).contains(&opened.iter().flatten().count()));
    drop(opened);
    secured
        .until("a place is free", async || admin.open(&redis).await.is_ok())
        .await;
}

#[tokio::test]
async fn a_store_without_a_certificate_of_the_authority_does_not_join() {
    let mut secured = Secured::planned(1, 3).await;
    secured.foreign().await;
    secured.save_profile().await;
    secured.set_tls(Node::Placement(0), "required");
    for (store, name) in [(1, "foreign/process"), (2, "certs/admin")] {
        let files = [
            ("CA", "both.crt".to_owned()),
            ("CERT", format!("{name}.crt")),
            ("KEY", format!("{name}.key")),
        ];
        let files = files.map(|(flag, file)| {
            (
                format!("TINYKV_TLS_{flag}"),
                secured.file(&file).display().to_string(),
            )
        });
        let environment = &mut secured.cluster.site(Node::Store(store)).environment;
        environment.extend(files);
        environment.push(("TINYKV_TLS_PROCESS_NAMES".to_owned(), "admin".to_owned()));
    }
    secured
        .cluster
        .start(Node::Placement(0))
        .expect("it starts");
    secured
        .until("it answers", async || {
            secured.ctl("store list").await.status.success()
        })
        .await;
    secured.cluster.start_all().expect("they start");
    for reason in ["unencrypted", "handshake", "no_process"] {
        secured
            .until(reason, async || {
                secured.text("placement-1/audit.log").contains(reason)
            })
            .await;
    }
    assert_eq!(secured.done("store list").await, "[]\n");
}
