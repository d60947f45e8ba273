//! Tells placement of removed and damaged backups, so that `status` does not count them.

use std::time::UNIX_EPOCH;

use tinykv_client::Timestamp;
use tinykv_client::placement::Link;
use tinykv_proto::placement::backups_request::Change;
use tinykv_proto::placement::{BackupLoss, BackupsRequest};

use crate::{Error, Location, manifest};

impl Location {
    /// Reports the backups with the ids `removed` and the damaged ones, together with the cluster's
    /// newest backups that remain here.
    pub async fn report_loss(&self, removed: &[String], link: &Link) -> Result<(), Error> {
        let (verified, damaged) = (self.verified_ids().await?, self.damaged_files().await?);
        if removed.is_empty() && damaged.is_empty() {
            return Ok(());
        }
        link.leader().await?;
        let mut loss = BackupLoss {
            lost_ms: removed.iter().filter_map(|id| time_ms(id)).collect(),
            ..BackupLoss::default()
        };
        for id in self.backup_ids().await? {
            let backup = self.manifest(Some(&id)).await?;
            let at_ms = Timestamp(backup.timestamp).unix_ms();
            if manifest::files(&backup).any(|it| damaged.contains(&it.sha256)) {
                loss.lost_ms.push(at_ms);
            } else if backup.cluster_id == link.cluster_id()
                && manifest::missing(&backup).is_empty()
            {
                loss.completed_ms = loss.completed_ms.max(at_ms);
                if verified.contains(&id) {
                    loss.verified_ms = loss.verified_ms.max(at_ms);
                }
            }
        }
        let change = Some(Change::Loss(loss));
        link.call_until_answered(BackupsRequest {
            header: None,
            change,
        })
        .await?;
        Ok(())
    }
}

/// Returns the time in a backup's [id](manifest::id).
fn time_ms(id: &str) -> Option<u64> {
    let text = format!(
        "{}-{}-{}:{}:{}",
        id.get(..4)?,
        id.get(4..6)?,
        id.get(6..11)?,
        id.get(11..13)?,
        id.get(13..)?
    );
    let time = humantime::parse_rfc3339(&text).ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64)
}
