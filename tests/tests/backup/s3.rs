//! Backups to a real S3 server, the MinIO program given by `TINYKV_TEST_MINIO`.

use std::fs;

use tinykv_harness::free_ports;
use tinykv_harness::minio::{self, SECRET};

use super::faults::assert_all_whole;
use super::{cluster, fill};

const URL: &str = "s3://bucket/nightly";

#[tokio::test]
async fn backups_handle_s3_refusals_and_outages() {
    let Ok(program) = std::env::var("TINYKV_TEST_MINIO") else {
        return tinykv_harness::skip("backups to S3", "TINYKV_TEST_MINIO is not set");
    };
    let (cluster, address) = (
        cluster(1).await,
        format!("127.0.0.1:{}", free_ports(1).expect("a port")[0]),
    );
    let mut server = minio::start(&program, cluster.log_dir(), &address).await;
    let set_credentials = |key: &str, secret: &str| {
        let lines = format!(
            "AWS_ENDPOINT_URL=http://{address}\r\nexport AWS_ACCESS_KEY_ID={key}\nAWS_SECRET_ACCESS_KEY='{secret}'\n"
        );
        fs::write(cluster.log_dir().join("credentials"), lines).expect("written");
    };
    let create = format!("backup create {URL} --wait");
    fill(&cluster, 1).await;
    set_credentials("tester", "wrong");
    cluster.assert_refused(&create, "check the credentials");
    set_credentials("tester", SECRET);
    cluster.assert_refused("backup create s3://no-bucket", "bucket does not exist");
    cluster.json(&create);
    assert_eq!(cluster.json(&create)["written_bytes"], 0);
    assert_eq!(cluster.json(&format!("backup verify {URL}"))["keys"], 500);
    fill(&cluster, 2).await;
    cluster.json(&create);
    assert_eq!(
        cluster.json(&format!("backup keep {URL} --last 1 --yes"))["files"],
        5
    );

    fill(&cluster, 3).await;
    cluster.json(&format!("backup create {URL} --no-wait"));
    server.kill().await.expect("killed");
    cluster.assert_refused(&format!("backup list {URL}"), "Connection refused");
    let _server = minio::start(&program, cluster.log_dir(), &address).await;
    cluster.poll_until(&["backup", "create", URL, "--wait"], |_| true);
    assert_eq!(
        cluster.json(&format!("restore {URL} --dry-run"))["equal"],
        500
    );
    assert_all_whole(&cluster, URL);
    assert!(!cluster.logs().contains(SECRET));
}
