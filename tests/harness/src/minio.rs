//! A MinIO server with the bucket `bucket` and the user `tester`.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};
use tokio::time::{interval, timeout};

use crate::http;

/// The user's secret key.
pub const SECRET: &str = "a-secret-for-this-test";

/// Starts a server whose files are below `dir`. Dropping the result kills it.
///
/// # Panics
/// The server does not get ready within a minute.
pub async fn start(program: &str, dir: &Path, address: &str) -> Child {
    std::fs::create_dir_all(dir.join("minio/bucket")).expect("made");
    let server = Command::new(program)
        .args([
            "server",
            "--quiet",
            "--certs-dir",
            "minio-certs",
            "--address",
            address,
            "minio",
        ])
        .current_dir(dir)
        .env("HOME", dir)
        .envs([
            ("MINIO_ROOT_USER", "tester"),
            ("MINIO_ROOT_PASSWORD", SECRET),
        ])
        .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")])
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn();
    let (server, mut look) = (
        server.expect("it starts"),
        interval(Duration::from_millis(50)),
    );
    let ready = async {
        while http::get(address, "/minio/health/cluster").await.is_err() {
            look.tick().await;
        }
    };
    timeout(Duration::from_mins(1), ready)
        .await
        .expect("it gets ready");
    server
}
