//! Tests backup, restore and clone through the command-line tool, on clusters of real processes.

mod archive;
mod bad_input;
mod bucket;
mod encryption;
mod faults;
mod keep;
mod moment;
mod round_trip;
mod s3;
mod standby;
mod status;

use std::path::PathBuf;
use std::time::Duration;

use tinykv_client::{Bytes, Options, RawClient};
use tinykv_cluster::fixtures::{await_archive, await_cut};
use tinykv_cluster::operator::split;
use tinykv_cluster::{Cluster, scenario};
use tinykv_env::Prng;

const PATIENCE: Duration = Duration::from_secs(60);

/// Starts a cluster that is split at `k1` to `k4`. Commands run in its log directory.
async fn cluster(stores: usize) -> Cluster {
    let mut planned = Cluster::new(crate::binary(), 1, stores).expect("a plan");
    let credentials = planned.log_dir().join("credentials").display().to_string();
    for node in planned.nodes() {
        // The stores find no root certificates, as on a system without ca-certificates.
        let variables = [
            ("TINYKV_BACKUP_CREDENTIALS", credentials.as_str()),
            ("SSL_CERT_FILE", "/dev/null"),
            ("SSL_CERT_DIR", ""),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        planned.site(node).environment.extend(variables);
    }
    let cluster = scenario::start(planned).await.expect("it starts");
    split(&cluster.placements(), &["k1", "k2", "k3", "k4"], PATIENCE)
        .await
        .expect("it splits");
    cluster
}

fn client(placements: &[String]) -> RawClient {
    RawClient::new(placements, Options { deadline: PATIENCE })
}

/// Writes `k000` to `k499`, each with 4 KiB of incompressible data.
async fn fill(cluster: &Cluster, seed: u64) {
    let mut random = Prng::new(seed);
    let mut value = || {
        (0..512)
            .flat_map(|_| random.next_u64().to_le_bytes())
            .collect::<Bytes>()
    };
    let pairs: Vec<_> = (0..500)
        .map(|number| (format!("k{number:03}").into(), value()))
        .collect();
    while let Err(error) = client(&cluster.placements()).batch_put(pairs.clone()).await {
        assert!(error.is_undetermined(), "{error}");
    }
}

/// Returns the files in a directory, sorted by name.
fn files(cluster: &Cluster, folder: &str) -> Vec<PathBuf> {
    let entries = cluster
        .log_dir()
        .join(folder)
        .read_dir()
        .into_iter()
        .flatten()
        .flatten();
    let mut files: Vec<_> = entries.map(|entry| entry.path()).collect();
    files.sort();
    files
}
