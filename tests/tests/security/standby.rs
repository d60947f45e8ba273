//! A promoted standby has its primary's users, and never drops authentication silently (B13).

use super::Secured;

#[tokio::test]
async fn a_promotion_applies_the_users_or_is_refused() {
    let primary = Secured::running().await;
    let standby = primary.second_site().await;
    let archive = primary.file("a").display().to_string();
    primary.done("put a/1 value").await;
    primary.done("archive start a --without-users --wait").await;
    for line in [
        &format!("standby follow {archive} --wait"),
        "standby promote --yes",
    ] {
        standby.refused(line, "requires authentication").await;
    }

    let started = primary.ctl("archive start a --with-users").await;
    let warning = String::from_utf8_lossy(&started.stderr);
    assert!(warning.contains("hashes"), "{started:?}");
    standby.await_cut(&primary).await;
    standby.done("user add stray write --prefix a/").await;
    primary.done("user remove other").await;
    primary.done("archive switch-over --yes").await;
    let promoted = standby.ctl("standby promote --yes").await;
    let changes = String::from_utf8_lossy(&promoted.stderr);
    assert!(
        promoted.status.success() && changes.contains("remove user stray"),
        "{promoted:?}"
    );

    for line in ["user list", "auth status"] {
        assert_eq!(standby.done(line).await, primary.done(line).await);
    }
    let reader = standby.client(standby.password("reader"));
    assert_eq!(
        reader.get("a/1").await.expect("granted"),
        Some("value".into())
    );
    reader.put("a/1", "other").await.expect_err("not granted");
}

#[tokio::test]
async fn a_promotion_does_not_lock_out_its_caller() {
    let primary = Secured::running().await;
    let standby = primary.second_site().await;
    let archive = primary.file("a").display().to_string();
    primary.done("archive start a --wait").await;
    standby
        .done("user add keeper admin --cluster --password")
        .await;
    standby.done("user add admin admin --cluster").await;
    standby.done("auth enable").await;
    standby
        .done(&format!("standby follow {archive} --wait"))
        .await;
    standby.done("standby promote --yes --user keeper").await;
    let users = standby.done("user list --user keeper").await;
    assert!(users.contains("reader"), "{users}");
}
