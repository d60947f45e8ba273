//! `backup verify`: restores into a temporary playground, and reads everything back.

use bytes::Bytes;
use serde_json::json;
use tinykv_backup::{Cluster, Pass, Restore, manifest};
use tinykv_client::Timestamp;
use tinykv_client::placement::Link;
use tinykv_proto::backup::Manifest;
use tinykv_proto::placement::BackupsRequest;
use tinykv_proto::placement::backups_request::Change;

use super::Chosen;
use crate::command::restore::pass;
use crate::command::{Failure, Global};
use crate::output::{self, count, size};
use crate::playground;

pub(super) async fn run(chosen: &Chosen, global: &Global) -> Result<(), Failure> {
    let (place, backup) = chosen.open().await?;
    let round_trip = async |link: Link| {
        let cluster = Cluster::new(link);
        let restore = Restore {
            cluster: &cluster,
            place: &place,
            manifest: &backup,
            prefix: Bytes::new(),
            new_prefix: Bytes::new(),
        };
        pass(&restore, Pass::Write).await?;
        pass(&restore, Pass::Compare).await
    };
    let (found, _) = playground::temporary(round_trip).await?;
    let id = manifest::id(backup.timestamp);
    let (keys, checksum) = manifest::files(&backup).fold((0, 0), |(keys, sum), file| {
        (keys + file.keys, file.checksum.wrapping_add(sum))
    });
    let came_back = found.equal + found.expired;
    if (came_back, found.checksum) != (keys, checksum) {
        return Err(Failure::Refused(format!(
            "backup {id} lists {keys} keys with checksum {checksum:016x}, but {came_back} came back with {:016x}: make a new backup in another place",
            found.checksum
        )));
    }
    let marked = place.mark_verified(&id).await.map_err(Failure::from);
    for (command, outcome) in [
        ("backup list", marked),
        ("status", record(&backup, &global.link()).await),
    ] {
        if let Err(failure) = outcome {
            output::note(&format!(
                "`{command}` will not show this verification: {failure}"
            ));
        }
    }
    let checksum = format!("{checksum:016x}");
    let sentence = format!(
        "backup {id} restores: {} ({} expired), {}, checksum {checksum}",
        count(keys, "key"),
        found.expired,
        size(found.bytes)
    );
    global.show(&json!({"id": id, "keys": keys, "expired": found.expired, "bytes": found.bytes, "checksum": checksum}), &sentence);
    Ok(())
}

async fn record(backup: &Manifest, link: &Link) -> Result<(), Failure> {
    link.leader().await?;
    if link.cluster_id() != backup.cluster_id {
        return Err(Failure::Refused(
            "the backup is of another cluster".to_owned(),
        ));
    }
    let change = Some(Change::VerifiedMs(Timestamp(backup.timestamp).unix_ms()));
    link.call_until_answered(BackupsRequest {
        header: None,
        change,
    })
    .await?;
    Ok(())
}
