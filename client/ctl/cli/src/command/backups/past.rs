//! Turns a past state of an archive into a backup, by way of a temporary standby.

mod space;

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tempfile::TempDir;
use tinykv_archive::periods::wall_ms;
use tinykv_archive::{Archive, Moment, RestorePoint, Timing, orders};
use tinykv_backup::{Error, Location, manifest};
use tinykv_client::Timestamp;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::output;
use tinykv_console::progress::Progress;
use tinykv_keys::RoutingKey;
use tinykv_proto::archive::{Cut, Inspect, Promotion, Role};
use tinykv_proto::backup::{Manifest, StartRequest};
use tinykv_proto::placement::Configuration;
use tinykv_records::UtcTime;
use tokio::time::{Instant, sleep};

use super::backup::{Backup, Goal};
use super::orders::{POLL_INTERVAL, Site};
use crate::playground;

/// The temporary standby fails after a problem has lasted this long.
const STALL_TIME_MAX: Duration = Duration::from_secs(180);

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A cut's two times can differ by this much although the cluster's time follows the wall clock.
const IGNORED_LAG_MS_MAX: u64 = 2_000;

/// The argument that selects a cut.
#[derive(Clone, Copy, Debug)]
pub(super) struct PastTime(pub(super) Moment);

impl FromStr for PastTime {
    type Err = String;

    fn from_str(text: &str) -> Result<PastTime, String> {
        let age = text
            .strip_suffix("ago")
            .and_then(|it| humantime::parse_duration(it.trim_end_matches(['-', ' '])).ok());
        let cut = text.strip_prefix("cut:").and_then(|it| it.parse().ok());
        Ok(PastTime(match (age, cut) {
            _ if text == "latest" => Moment::Latest,
            (_, Some(timestamp)) => Moment::Cut(timestamp),
            (Some(age), _) => {
                let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                Moment::WallMs(UtcTime::now().ms.saturating_sub(age_ms))
            }
            (None, None) => {
                let time = UtcTime::parse(text);
                Moment::WallMs(
                    time.map_err(|it| format!("{it}, or give 10m-ago or latest"))?
                        .ms,
                )
            }
        }))
    }
}

/// Finds a cut, with the limits of real clusters.
pub(super) async fn find(archive: &Archive, moment: Moment) -> Result<RestorePoint, Error> {
    archive.find(moment, &Timing::STANDARD).await
}

/// A backup of a past state in a temporary directory.
pub(super) struct PastBackup {
    pub(super) place: Location,
    pub(super) manifest: Manifest,
    _dir: TempDir,
}

/// Makes a backup that has at least the keys with `prefix`, under the cut's timestamp. None of its files
/// crosses one of `borders`.
pub(super) async fn back_up(
    archive: &Archive,
    point: RestorePoint,
    prefix: Bytes,
    borders: BTreeSet<RoutingKey>,
) -> Result<PastBackup, Failure> {
    let dir = tempfile::Builder::new()
        .prefix("tinykv-past-")
        .permissions(PermissionsExt::from_mode(0o700))
        .tempdir()
        .map_err(|it| Failure::Refused(format!("cannot create a temporary directory: {it}")))?;
    space::check(archive, point, &prefix).await?;
    let place = Location::open(&dir.path().to_string_lossy())?;
    output::print_note(&format!(
        "rebuilding the state of {} in a temporary cluster",
        manifest::format_ms(wall_ms(&point.cut))
    ));
    let work = async |link: Link| {
        let site = Site::new(link);
        site.cluster.split_at(borders).await?;
        let (mut prefixes, mut missing) = (Vec::new(), vec![prefix]);
        // The outcome of a lock may depend on keys outside the prefix, whose locks may name further keys.
        while !missing.is_empty() {
            prefixes.append(&mut missing);
            load(&site, archive, point, &prefixes).await?;
            let (responses, _) = site
                .inspect(
                    "",
                    Inspect {
                        prefixes: prefixes.clone(),
                        ..Inspect::default()
                    },
                )
                .await?;
            missing.extend(responses.into_iter().flat_map(|it| it.named_keys));
        }
        site.order(&|it| orders::promote(it, Promotion::Requested, None))
            .await?;
        site.wait_until(Some(STALL_TIME_MAX), &|it| {
            it.role() == Role::Primary && it.is_entered
        })
        .await?;
        // The temporary cluster has no clients, and not the archive's users.
        let request = StartRequest {
            url: place.url().to_owned(),
            is_per_region: true,
            without_users: true,
            without_settings: true,
            ..StartRequest::default()
        };
        Backup::run(&site.cluster, &request, Goal::Complete, None).await
    };
    // With a later time than its source's, the temporary cluster would drop keys that still live.
    let lag_ms = clock_lag_ms(&point.cut).try_into().unwrap_or(0);
    let done = playground::with_temporary_cluster(lag_ms, work).await;
    done.map_err(space::explain)?;
    let manifest = Manifest {
        cluster_id: archive.place.cluster_id().await?,
        timestamp: point.cut.timestamp,
        clock_lag_ms: clock_lag_ms(&point.cut),
        configuration: configuration(archive, point.batch).await?,
        ..place.manifest(None).await?
    };
    Ok(PastBackup {
        place,
        manifest,
        _dir: dir,
    })
}

/// Returns how far the cluster's time was behind the wall clock at a cut.
fn clock_lag_ms(cut: &Cut) -> i64 {
    let lag_ms = wall_ms(cut).checked_signed_diff(Timestamp(cut.timestamp).unix_ms());
    let lag_ms = lag_ms.filter(|it| it.unsigned_abs() > IGNORED_LAG_MS_MAX);
    lag_ms.unwrap_or(0)
}

/// Returns the users and settings as of a batch.
pub(super) async fn configuration(
    archive: &Archive,
    batch: u64,
) -> Result<Option<Configuration>, Failure> {
    Ok(archive
        .full_batch(batch)
        .await?
        .and_then(|it| Configuration::decode(it.configuration?).ok()))
}

/// Returns the approximate size of the changes between a cut and its base.
async fn changed_bytes(archive: &Archive, point: RestorePoint) -> Result<u64, Error> {
    // The base's last batch serves as its start, because the one before may need a retired key.
    let before = archive.batch(point.base.usable).await?.total_bytes;
    let after = archive.batch(point.batch).await?.total_bytes;
    Ok(after.saturating_sub(before))
}

async fn load(
    site: &Site,
    archive: &Archive,
    point: RestorePoint,
    prefixes: &[Bytes],
) -> Result<(), Failure> {
    let (until, base) = (point.cut.timestamp, point.base);
    let total = base.bytes + changed_bytes(archive, point).await?;
    site.order(&|it| {
        orders::load(it, archive.place.url(), base, until, prefixes);
        Ok(())
    })
    .await?;
    let (bar, mut healthy_at) = (Progress::new(Some(total)), Instant::now());
    let loaded = loop {
        let record = site.record().await?;
        bar.set(record.source.map_or(0, |it| it.replayed_bytes), total, 0);
        if record.cut.is_some_and(|it| it.timestamp == until) {
            break Ok(());
        } else if record.error.is_empty() {
            healthy_at = Instant::now();
            sleep(POLL_INTERVAL).await;
            continue;
        }
        let failure = Failure::Refused(record.error);
        if space::is_lacking(&failure) {
            break Err(failure);
        }
        // The standby marks damage, which changes the restorable times.
        match find(archive, Moment::Cut(until)).await {
            Err(error) => break Err(failure.with_line(&error.to_string())),
            Ok(other) if other.base != base => {
                break Err(failure.with_line("the same command now uses another base"));
            }
            Ok(_) if healthy_at.elapsed() > STALL_TIME_MAX => break Err(failure),
            Ok(_) => sleep(CHECK_INTERVAL).await,
        }
    };
    bar.finish();
    loaded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_absolute_relative_or_latest() {
        let parse = |text: &str| text.parse::<PastTime>().map(|it| it.0);
        assert_eq!(parse("latest"), Ok(Moment::Latest));
        assert_eq!(parse("cut:7"), Ok(Moment::Cut(7)));
        assert_eq!(
            parse("1970-01-01 02:00:07+02:00"),
            Ok(Moment::WallMs(7_000))
        );
        for text in ["10m-ago", "10 minutes ago"] {
            let Ok(Moment::WallMs(at)) = parse(text) else {
                panic!("{text} is a time")
            };
            assert!((600_000..660_000).contains(&(UtcTime::now().ms - at)));
        }
        assert!(
            ["10m", "2027-01-02T09:00:14", "ago"]
                .into_iter()
                .all(|it| parse(it).is_err())
        );
    }
}
