//! Verifies that a store with a full disk accepts writes again after its data is deleted. Covers
//! ext4, tmpfs, and btrfs with a quota, which the reported free space ignores.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use tinykv_client::RawClient;
use tinykv_env::Prng;
use tinykv_harness::load::client;
use tinykv_harness::scenario::start;
use tinykv_harness::{Cluster, ProcessConfig, Site, free_ports};
use tokio::time::Instant;

use crate::program;

/// Fills small file systems with a store's data, deletes it, and checks that writes resume. Needs
/// root and each file system's `mkfs`; unsupported file systems are reported as skipped.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// File systems to fill; all by default
    kinds: Vec<Kind>,
    /// Size of each file system, in MiB
    #[arg(long, default_value_t = 600)]
    size: u64,
    /// Time within which writes must resume after the deletion, in seconds
    #[arg(long, default_value_t = 30)]
    limit: u64,
    /// Number of times to fill and empty each file system
    #[arg(long, default_value_t = 2)]
    rounds: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    Ext4,
    Btrfs,
    Tmpfs,
}

const VALUE_BYTES: usize = 256 << 10;
/// Number of concurrent writes.
const WRITERS: usize = 8;
/// Timeout of one call, which bounds the time until a write is rejected.
const DEADLINE: Duration = Duration::from_secs(5);
/// Number of values read while the disk is full.
const READS: u64 = 50;

pub(crate) fn main(mut args: Args) -> ExitCode {
    if args.kinds.is_empty() {
        args.kinds = Kind::value_variants().to_vec();
    }
    program::run(run(&args))
}

async fn run(args: &Args) -> Result<(), String> {
    let binary = program::ctl()?;
    for kind in &args.kinds {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        match TempMount::new(*kind, dir.path(), args.size) {
            Ok(disk) => fill_and_empty(args, *kind, &binary, &disk).await?,
            Err(reason) => tinykv_harness::skip(&format!("{kind:?}"), &reason),
        }
    }
    Ok(())
}

async fn fill_and_empty(
    args: &Args,
    kind: Kind,
    binary: &Path,
    disk: &TempMount,
) -> Result<(), String> {
    let failed = |error: std::io::Error| error.to_string();
    let ports = free_ports(2).map_err(failed)?;
    let planned = |port: &u16, data_dir: Option<PathBuf>| ProcessConfig {
        address: format!("127.0.0.1:{port}"),
        resp: None,
        site: Site {
            data_dir,
            ..Site::default()
        },
    };
    let cluster = Cluster::at(
        binary,
        &std::env::temp_dir(),
        vec![planned(&ports[0], None)],
        vec![planned(&ports[1], Some(disk.dir.join("store")))],
    );
    let cluster = start(cluster.map_err(failed)?).await?;
    let client = client(&cluster.placements(), DEADLINE).await?;
    let mut first = None;
    for round in 1..=args.rounds {
        let report = run_round(&client, u64::from(round), Duration::from_secs(args.limit)).await;
        let report = report
            .map_err(|problem| format!("{kind:?}, round {round}: {problem}\n{}", cluster.logs()))?;
        println!(
            "{kind:?}, round {round}: {} MiB written until {}; {READS} reads served; all deleted, and \
             writes work after {:.1} s",
            report.written >> 20,
            report.refusal,
            report.recovery.as_secs_f64()
        );
        let before = *first.get_or_insert(report.written);
        if report.written < before / 2 {
            return Err(format!(
                "{kind:?}: the space of what was deleted did not come back"
            ));
        }
    }
    Ok(())
}

struct Report {
    written: u64,
    refusal: String,
    recovery: Duration,
}

async fn run_round(client: &RawClient, seed: u64, limit: Duration) -> Result<Report, String> {
    let mut count = 0;
    let refusal = loop {
        let puts: Vec<_> = (count..count + WRITERS as u64)
            .map(|number| client.put(key(number), value(seed, number)))
            .collect();
        let mut refusal = None;
        for put in join(puts).await {
            match put {
                Ok(()) if refusal.is_none() => count += 1,
                Ok(()) => {}
                Err(error) => refusal = refusal.or(Some(error.to_string())),
            }
        }
        if let Some(refusal) = refusal {
            break refusal;
        }
    };
    for read in 0..READS {
        let number = read * count / READS;
        let found = client.get(key(number)).await;
        let found = found.map_err(|error| format!("a read on a full disk: {error}"))?;
        if found != Some(value(seed, number)) {
            return Err(format!("value {number} of {count} is another or gone"));
        }
    }
    let deleted = client.delete_range(Bytes::new(), Bytes::new()).await;
    deleted.map_err(|error| format!("deleting on a full disk: {error}"))?;
    let begun = Instant::now();
    while let Err(error) = client.put("again", vec![7; VALUE_BYTES]).await {
        if begun.elapsed() > limit {
            return Err(format!(
                "no write is taken {limit:?} after the deletion: {error}"
            ));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(Report {
        written: count * VALUE_BYTES as u64,
        refusal,
        recovery: begun.elapsed(),
    })
}

/// Runs the futures concurrently and returns their outputs in order.
async fn join<T>(futures: Vec<impl Future<Output = T>>) -> Vec<T> {
    let mut futures: Vec<_> = futures.into_iter().map(Box::pin).collect();
    let mut done: Vec<Option<T>> = futures.iter().map(|_| None).collect();
    std::future::poll_fn(|context| {
        for (future, done) in futures.iter_mut().zip(&mut done) {
            if done.is_none()
                && let std::task::Poll::Ready(output) = future.as_mut().poll(context)
            {
                *done = Some(output);
            }
        }
        if done.iter().all(Option::is_some) {
            std::task::Poll::Ready(())
        } else {
            std::task::Poll::Pending
        }
    })
    .await;
    done.into_iter().flatten().collect()
}

fn key(number: u64) -> String {
    format!("key{number:08}")
}

/// Returns an incompressible value.
fn value(seed: u64, number: u64) -> Bytes {
    let mut value = vec![0; VALUE_BYTES];
    Prng::new(seed << 32 | number).fill(&mut value);
    value.into()
}

/// A temporary file system, unmounted on drop.
struct TempMount {
    dir: PathBuf,
}

impl TempMount {
    /// Creates and mounts a file system of `size` MiB. The error describes the step that failed on
    /// this host.
    fn new(kind: Kind, base: &Path, size: u64) -> Result<TempMount, String> {
        let (dir, image) = (base.join("disk"), base.join("image"));
        std::fs::create_dir(&dir).map_err(|error| error.to_string())?;
        let (at, image_name) = (dir.to_string_lossy(), image.to_string_lossy());
        let make_image = |size: u64| {
            let file = std::fs::File::create(&image).map_err(|error| error.to_string())?;
            file.set_len(size << 20).map_err(|error| error.to_string())
        };
        match kind {
            Kind::Tmpfs => {
                let options = format!("size={size}m");
                command("mount", &["-t", "tmpfs", "-o", &options, "tmpfs", &at])?;
            }
            Kind::Ext4 => {
                make_image(size)?;
                command("mkfs.ext4", &["-q", &image_name])?;
                command("mount", &["-o", "loop", &image_name, &at])?;
            }
            Kind::Btrfs => {
                // The image is much larger than the quota, so its free space does not reflect the
                // limit.
                make_image(size * 8)?;
                command("mkfs.btrfs", &["-q", &image_name])?;
                command("mount", &["-o", "loop", &image_name, &at])?;
            }
        }
        let mut disk = TempMount { dir: dir.clone() };
        if kind == Kind::Btrfs {
            let volume = dir.join("volume");
            let volume_name = volume.to_string_lossy();
            command("btrfs", &["quota", "enable", &at])?;
            command("btrfs", &["subvolume", "create", &volume_name])?;
            let limit = format!("{size}M");
            command("btrfs", &["qgroup", "limit", &limit, &volume_name])?;
            disk.dir = volume;
        }
        Ok(disk)
    }
}

impl Drop for TempMount {
    fn drop(&mut self) {
        let dir = if self.dir.ends_with("volume") {
            self.dir.parent().unwrap_or(&self.dir)
        } else {
            &self.dir
        };
        if let Err(problem) = command("umount", &[&dir.to_string_lossy()]) {
            println!("{problem}");
        }
    }
}

fn command(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(arguments).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!(
            "{program} {}: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        ))
    }
}
