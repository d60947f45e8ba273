//! A backup with users and settings is enough to start again (B4).

use super::Secured;

#[tokio::test]
async fn a_new_cluster_gets_the_users_and_settings_of_a_backup() {
    let (old, new) = tokio::join!(Secured::running(), Secured::without_users(1, 1));
    let [plain, full] = ["plain", "full"].map(|it| old.file(it).display().to_string());
    for line in [
        "role add auditors read --prefix b/",
        "config set hot_limit 9",
        "region keep cart/",
        "put a/1 value",
        &format!("backup create {plain} --without-users"),
        &format!("backup schedule {full} --every 1d"),
    ] {
        old.done(line).await;
    }
    new.refused(&format!("restore {plain} --with-users"), "has no users")
        .await;
    new.refused(&format!("restore {plain} --yes"), "were protected")
        .await;
    new.done(&format!(
        "restore {plain} --prefix a/ --to open/ --without-users"
    ))
    .await;
    new.done("config set hot_limit 2").await;
    let restore = format!("restore {full} --with-users --with-settings");
    let dry_run = format!("{restore} --dry-run");
    old.until("a backup", async || {
        new.ctl(&dry_run).await.status.success()
    })
    .await;
    new.refused(&format!("restore {full}"), "were protected")
        .await;
    new.refused(&restore, "hot_limit from 2 to 9: confirm")
        .await;
    assert!(new.done(&dry_run).await.contains("add user reader"));
    assert!(!new.ctl("get a/1").await.status.success());

    new.done(&format!("{restore} --yes")).await;
    new.await_change("restore: ").await;
    for line in ["user list", "role list", "auth status", "config show"] {
        assert_eq!(new.done(line).await, old.done(line).await);
    }
    assert!(new.done("region keep").await.contains("cart/"));
    let reader = new.client(new.password("reader"));
    assert_eq!(
        reader.get("a/1").await.expect("granted"),
        Some("value".into())
    );
    reader.put("a/1", "other").await.expect_err("not granted");
    new.done(&restore).await;
}
