//! Invalid backup and restore commands produce a clear error and restore nothing.

use std::fs;

use tinykv_harness::resp::Connection;

use super::{cluster, files, fill};

#[tokio::test]
async fn invalid_locations_and_damaged_backups_are_refused() {
    let (cluster, other) = (cluster(1).await, cluster(1).await);
    fill(&cluster, 1).await;
    cluster.assert_refused("backup create .", "which is not a backup");
    cluster.assert_refused("backup create store-1.log/b", "check the path");
    cluster.assert_refused("backup schedule store-1.log/b --every 1h", "check the path");
    cluster.assert_refused("backup create ftp://b", "give a directory, s3://");
    cluster.assert_refused(
        "backup schedule s3://b?secret=x --every 1h",
        "takes no credentials",
    );
    let credentials = "AWS_ENDPOINT_URL=http://127.0.0.1:1\nAWS_WEB_IDENTITY_TOKEN_FILE=token";
    fs::write(cluster.log_dir().join("credentials"), credentials).expect("written");
    cluster.assert_refused("backup create s3://b", "AWS_ROLE_ARN");
    cluster.assert_refused("restore nowhere", "nowhere/TINYKV is missing");
    // `SCAN` stores its cursor in the cluster, and the backup must not count it as a key.
    let mut redis = Connection::open(&cluster.resp()[0]).expect("a connection");
    redis.call(&["SCAN", "0"]).expect("a page");
    let made = cluster.json("backup create b --wait");
    assert_eq!(made["keys"], 500);
    let url = &made["url"];
    other.assert_refused(
        &format!("backup create {}", url.as_str().expect("a URL")),
        "backups of another cluster",
    );
    cluster.assert_refused("restore b yesterday", "has no backup `yesterday`");
    cluster.assert_refused("restore b --prefix k12x", "begins with `k12x`");
    cluster.assert_refused("restore b --prefix k123 --to=", "the key is empty");

    let file = files(&cluster, "b/data").remove(4);
    let mut contents = fs::read(&file).expect("read");
    contents[1_000] ^= 1;
    fs::write(&file, contents).expect("written");
    for line in ["restore b --to new/", "backup verify b"] {
        cluster.assert_refused(line, &format!("{} is damaged", file.display()));
    }
    assert_eq!(cluster.json("backup list b")[0]["is_damaged"], true);
    let error = cluster.json("backup schedule")["error"].to_string();
    assert!(error.contains("is damaged"), "{error}");
    let written = cluster.json("backup create b --wait")["written_bytes"].clone();
    assert_eq!(written, fs::metadata(&file).expect("it is there").len());
    assert_eq!(cluster.json("restore b --dry-run")["equal"], 500);
    assert_eq!(cluster.json("backup list b")[0]["is_damaged"], false);
    cluster.json("backup keep b --last 1 --yes");

    fs::remove_file(&file).expect("removed");
    cluster.assert_refused(
        "restore b --to new/",
        &format!("{} is missing", file.display()),
    );
    assert_eq!(cluster.json("count --prefix new/")["count"], 0);
    cluster.json("backup create b --wait");
    assert_eq!(cluster.json("restore b --dry-run")["equal"], 500);

    let manifest = files(&cluster, "b/backups").remove(1);
    for (contents, sentence) in [
        ("tinykv backup 5\n", "use a newer release"),
        ("", "is damaged"),
    ] {
        fs::write(&manifest, contents).expect("written");
        cluster.assert_refused("restore b", sentence);
        cluster.assert_refused("backup keep b --last 1 --yes", sentence);
    }
    assert_eq!(files(&cluster, "b/data").len(), 5);
}
