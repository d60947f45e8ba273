//! `backup verify`: restores a backup into a temporary playground and reads every key back.

use bytes::Bytes;
use serde_json::json;
use tinykv_backup::{Cluster, Location, Pass, Restore, manifest};
use tinykv_client::Timestamp;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, format_count, format_size};
use tinykv_proto::backup::Manifest;
use tinykv_proto::placement::backups_request::Change;
use tinykv_proto::placement::{BackupResult, BackupsRequest};

use super::{BackupSelector, with_read_protection};
use crate::command::backups::restore::run_pass;
use crate::playground;

pub(super) async fn run(chosen: &BackupSelector, global: &Global) -> Result<(), Failure> {
    let (place, backup) = chosen.open().await?;
    with_read_protection(&place, verify(&place, &backup, global)).await
}

async fn verify(place: &Location, backup: &Manifest, global: &Global) -> Result<(), Failure> {
    // The checksum covers the expiries of collections, so they must stay as they are stored.
    let undelayed = Manifest {
        clock_lag_ms: 0,
        ..backup.clone()
    };
    let round_trip = async |link: Link| {
        let cluster = Cluster::new(link);
        let restore = Restore {
            cluster: &cluster,
            place,
            nearby: place,
            manifest: &undelayed,
            prefix: Bytes::new(),
            new_prefix: Bytes::new(),
        };
        run_pass(&restore, Pass::Write).await?;
        run_pass(&restore, Pass::Compare).await
    };
    let found = playground::with_temporary_cluster(0, round_trip).await;
    if found.is_err() {
        // Ignore errors in recording the damage: the caller needs the verification error itself.
        let _status_may_miss_it = record_damage(place, backup, &global.link()).await;
    }
    let (found, _) = found?;
    let id = manifest::id(backup.timestamp);
    let (keys, checksum) = manifest::files(backup).fold((0, 0), |(keys, sum), file| {
        (keys + file.keys, file.checksum.wrapping_add(sum))
    });
    let came_back = found.equal + found.expired + found.locks;
    if (came_back, found.checksum) != (keys, checksum) {
        return Err(Failure::Refused(format!(
            "backup {id} lists {keys} keys with checksum {checksum:016x}, but {came_back} were \
             restored with checksum {:016x}: make a new backup in another place",
            found.checksum
        )));
    }
    let marked = place.mark_verified(&id).await.map_err(Failure::from);
    let verified = Change::VerifiedMs(Timestamp(backup.timestamp).unix_ms());
    for (command, outcome) in [
        ("backup list", marked),
        (
            "status",
            record_change(backup, verified, &global.link()).await,
        ),
    ] {
        if let Err(failure) = outcome {
            output::print_note(&format!(
                "`{command}` will not show this verification: {failure}"
            ));
        }
    }
    let checksum = format!("{checksum:016x}");
    let missing = super::missing_ranges(backup);
    let sentence = format!(
        "backup {id} restores: {} ({} expired), {}, checksum {checksum}{}",
        format_count(keys, "key"),
        found.expired,
        format_size(found.bytes),
        super::describe_missing(&missing)
    );
    global.show(&json!({"id": id, "keys": keys, "expired": found.expired, "bytes": found.bytes, "checksum": checksum, "missing": missing}), &sentence);
    Ok(())
}

/// Reports a damaged file of the backup to the placement driver, so that `status` shows it and the
/// schedule rewrites it soon.
async fn record_damage(place: &Location, backup: &Manifest, link: &Link) -> Result<(), Failure> {
    let damaged = place.damaged_files().await?;
    let Some(file) = manifest::files(backup).find(|it| damaged.contains(&it.sha256)) else {
        return Ok(());
    };
    let result = BackupResult {
        url: place.url().to_owned(),
        at_ms: 0,
        error: place.damage_error(file).to_string(),
    };
    record_change(backup, Change::Result(result), link).await?;
    Ok(place.report_loss(&[], link).await?)
}

async fn record_change(backup: &Manifest, change: Change, link: &Link) -> Result<(), Failure> {
    link.leader().await?;
    if link.cluster_id() != backup.cluster_id {
        return Err(Failure::Refused(
            "the backup belongs to another cluster".to_owned(),
        ));
    }
    link.call_until_answered(BackupsRequest {
        header: None,
        change: Some(change),
    })
    .await?;
    Ok(())
}
