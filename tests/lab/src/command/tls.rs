//! Measures the cost of TLS and grants. Two clusters alternately run the same workload, then the
//! secured one receives many concurrent handshakes.

use std::error::Error;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Parser;
use tinykv_client::{Credentials, Options, RawClient, Tls};
use tinykv_harness::Cluster;
use tinykv_harness::exact::ExactLoad;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::program;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// Compares three stores with TLS and grants to three without.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Pairs of runs for each workload
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Number of concurrent handshakes with one store; `ulimit -n` must allow that many connections
    #[arg(long, default_value_t = 1_000)]
    handshakes: usize,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(async { Box::pin(run(args)).await.map_err(|error| error.to_string()) })
}

async fn run(args: Args) -> Outcome<()> {
    let binary = program::ctl()?;
    let (mut plain, mut secured) = (Cluster::new(&binary, 1, 3)?, Cluster::new(&binary, 1, 3)?);
    let certs = secured.log_dir().join("certs");
    ctl(&secured, "cert init --host 127.0.0.1")?;
    ctl(
        &secured,
        "profile save --tls-ca certs/ca.crt --tls-cert certs/admin.crt --tls-key certs/admin.key",
    )?;
    for node in secured.nodes() {
        let files = [
            ("CA", "ca.crt"),
            ("CERT", "process.crt"),
            ("KEY", "process.key"),
        ];
        let files = files.map(|(flag, file)| {
            (
                format!("TINYKV_TLS_{flag}"),
                certs.join(file).display().to_string(),
            )
        });
        secured.site(node).environment.extend(files);
    }
    for cluster in [&mut plain, &mut secured] {
        cluster.start_all()?;
        let whole = async {
            while !ctl(cluster, "status -o table").is_ok_and(|it| it.contains("replicas: 3")) {
                sleep(Duration::from_millis(200)).await;
            }
        };
        timeout(Duration::from_mins(1), whole).await?;
    }
    ctl(&secured, "user add admin admin --cluster")?;
    ctl(&secured, "auth enable")?;
    for workload in ["put", "get"] {
        let mut ratios = Vec::new();
        for _ in 0..args.rounds {
            ratios.push(rate(&secured, workload)? / rate(&plain, workload)?);
        }
        ratios.sort_by(f64::total_cmp);
        println!(
            "{workload}, TLS / plain: median {:.2} of {ratios:.2?}",
            ratios[ratios.len() / 2]
        );
    }
    handshake_burst(&secured, &certs, args.handshakes).await
}

/// Sends a burst of handshakes to each store in turn, so that one burst hits the leader of the
/// workload's keys.
async fn handshake_burst(cluster: &Cluster, certs: &Path, handshakes: usize) -> Outcome<()> {
    let [authority, certificate, key] =
        ["ca.crt", "admin.crt", "admin.key"].map(|it| certs.join(it));
    let admin = Credentials::certificate(Tls::with_certificate(authority, certificate, key)?);
    let client = RawClient::new_with(&cluster.placements(), Options::default(), admin.clone());
    for store in cluster.stores() {
        let load = ExactLoad::start(&client, &client, 4).await?;
        let (admin, began) = (admin.clone(), Instant::now());
        // Use a separate thread, so that the client side of the handshakes does not delay the
        // workload.
        let all = tokio::task::spawn_blocking(move || {
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?
                .block_on(async {
                    let tasks: JoinSet<_> = (0..handshakes)
                        .map(|_| handshake(admin.clone(), store.clone()))
                        .collect();
                    tasks.join_all().await.into_iter().collect::<Outcome<()>>()
                })
        });
        all.await??;
        let (took, seen) = (began.elapsed(), load.stop().await?);
        println!(
            "{handshakes} handshakes took {took:.2?}; the slowest call beside them {} ms",
            seen.slowest_ms
        );
    }
    Ok(())
}

async fn handshake(credentials: Credentials, address: String) -> Outcome<()> {
    let mut stream = credentials.open(&address).await?;
    stream.write_all(b"GET /health HTTP/1.0\r\n\r\n").await?;
    Ok(stream.read_u8().await.map(drop)?)
}

fn rate(cluster: &Cluster, workload: &str) -> Outcome<f64> {
    let told = ctl(
        cluster,
        &format!("bench {workload} --callers 64 --keys 20000 --warm-up 1 --duration 2 -o table"),
    )?;
    Ok(told.split(' ').nth(1).unwrap_or_default().parse()?)
}

fn ctl(cluster: &Cluster, line: &str) -> Outcome<String> {
    let mut command = Command::new(cluster.binary());
    command
        .args(["-u", &cluster.placements()[0]])
        .args(line.split(' '));
    let output = command
        .current_dir(cluster.log_dir())
        .env("XDG_CONFIG_HOME", cluster.log_dir())
        .output()?;
    if output.status.success() {
        Ok(String::from_utf8(output.stdout)?)
    } else {
        Err(format!("{line}: {}", String::from_utf8_lossy(&output.stderr)).into())
    }
}
