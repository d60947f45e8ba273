//! A user has only its grants before `auth enable` too, and the operator keeps its access (P1).

use super::Secured;
use super::callers::{exchange, page};

#[tokio::test]
async fn a_user_has_only_its_grants_before_authentication_is_enabled() {
    for mode in ["required", "optional"] {
        let mut secured = Secured::planned(1, 1).await;
        for node in secured.cluster.nodes() {
            secured.set_tls(node, mode);
        }
        secured.cluster.start_all().expect("they start");
        secured.save_profile().await;
        secured.until_healthy().await;
        for line in [
            "put shop/1 paid",
            "user add blog write --prefix blog/ --password",
            "cert issue blog",
        ] {
            secured.done(line).await;
        }
        assert_restricted(&secured).await;

        // The certificate of a removed user must not become one with full access.
        secured.done("user remove blog").await;
        let blog = "--tls-ca certs/ca.crt --tls-cert certs/blog.crt --tls-key certs/blog.key";
        secured
            .refused(&format!("{blog} get shop/1"), "is not a user")
            .await;

        let lockout = "would lock this caller out";
        secured.refused("user add admin", lockout).await;
        secured.done("user add admin admin --cluster").await;
        for line in ["user revoke admin admin --cluster", "user remove admin"] {
            secured.refused(line, lockout).await;
        }
        secured.done("auth enable").await;
    }
}

async fn assert_restricted(secured: &Secured) {
    for (line, sentence) in [
        ("get shop/1", "lacks read"),
        ("txn get shop/1", "lacks read"),
        ("put shop/1 free", "lacks write"),
        ("config set hot_limit 9", "lacks admin"),
        ("user grant blog admin --cluster", "lacks admin"),
    ] {
        secured
            .refused(&format!("--user blog {line}"), sentence)
            .await;
    }
    for credentials in [secured.password("blog"), secured.certificate("blog")] {
        let client = secured.client(credentials.clone());
        client.put("blog/1", "mine").await.expect("granted");
        client.get("shop/1").await.expect_err("not granted");
        let answer = page(&credentials, &secured.cluster.placements()[0], "/dashboard").await;
        assert!(answer.contains(" 403 "), "{answer}");
    }
    let commands = "get blog/1\r\nget shop/1\r\nsubscribe shop/c\r\nquit\r\n";
    let blog = secured.certificate("blog");
    let replies = exchange(&blog, &secured.cluster.resp()[0], commands).await;
    assert!(replies.contains("mine"), "{replies}");
    assert_eq!(replies.matches("-NOPERM").count(), 2, "{replies}");
}
