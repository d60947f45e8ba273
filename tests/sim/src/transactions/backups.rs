//! Takes backups concurrently with the workload and faults, and restores them under new prefixes, with the
//! shipped coordinators (B1, B2).
//!
//! A backup's contents are added to the histories as reads. Transactional keys count as read at the
//! backup's timestamp, and each region's raw keys as read at one instant.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use bytes::Bytes;
use tinykv_backup::{Pass, Restore};
use tinykv_checker::{Action, Operation, Outcome};
use tinykv_isolation::history::History;
use tinykv_isolation::jobs::list;
use tinykv_keys::Bounds;
use tinykv_proto::backup::{Family, Manifest, Part};

use super::net::Net;
use super::{BackupHost, text};

/// The prefix of the keys that are restored.
const PREFIX: &[u8] = b"k";

pub(super) struct Backups {
    pub(super) net: Arc<Net>,
    pub(super) history: Arc<History>,
    pub(super) host: Arc<BackupHost>,
    /// All raw keys. The accounts use the same names.
    pub(super) keys: Vec<String>,
    /// The channel for reads of raw keys and for violations.
    pub(super) findings: Sender<Result<Operation, String>>,
}

impl Backups {
    pub(super) async fn work(self) {
        let mut previous = None;
        while !self.net.is_closing() {
            if let Some(backup) = self.host.back_up().await {
                for part in &backup.parts {
                    self.record(part, backup.timestamp).await;
                }
                if self.net.chance(4) {
                    let _may_fail = self.restore(&backup, previous.as_ref()).await;
                }
                previous = Some(backup);
            }
            // Only a backup that follows at once can find a busy region unchanged, while it still holds a
            // version that was too new for the last one.
            let pause_ms_max = if self.net.chance(3) { 2_000 } else { 1 };
            self.net
                .sleep(Duration::from_millis(self.net.random_below(pause_ms_max)))
                .await;
        }
    }

    async fn record(&self, part: &Part, timestamp: u64) {
        let mut values = BTreeMap::new();
        for described in &part.files {
            for pair in self.host.pairs(described).await {
                values.insert((described.family(), text(&pair.key)), text(&pair.value));
            }
        }
        let [begin, end] = self.host.window(part).map(|it| it.as_nanos() as u64);
        for key in self
            .keys
            .iter()
            .filter(|key| bounds(part).contains_raw(key.as_bytes()))
        {
            let outcome = Outcome::Found(values.remove(&(Family::Raw, key.clone())));
            let read = Operation {
                client: u64::MAX,
                key: key.clone(),
                action: Action::Get,
                outcome,
                begin,
                end,
                at_once: Some(end),
            };
            self.findings
                .send(Ok(read))
                .expect("the bank outlives its tasks");
        }
        let accounts = self.keys.iter().flat_map(|key| [key.clone(), list(key)]);
        for key in accounts.filter(|key| bounds(part).contains_encoded(key.as_bytes())) {
            self.history.read(
                &key,
                timestamp,
                values.remove(&(Family::Transactional, key.clone())),
                0,
            );
        }
    }

    /// Restores a backup under a new prefix, and then replaces it exactly with an earlier one.
    async fn restore(&self, backup: &Manifest, earlier: Option<&Manifest>) -> Option<()> {
        let new_prefix = Bytes::from(format!("s{}/", self.net.now().as_nanos()));
        // The keys are new, so either pass writes all of them.
        let pass = if self.net.chance(2) {
            Pass::Write
        } else {
            Pass::Add
        };
        let open_writes = self.host.open_writes();
        self.restore_and_compare(backup, &new_prefix, pass).await?;
        self.history.probe("backup_restored");
        let earlier = earlier.filter(|_| self.host.open_writes() == open_writes)?;
        self.restore_and_compare(earlier, &new_prefix, Pass::Write)
            .await?;
        self.history.probe("backup_restored_exactly");
        Some(())
    }

    async fn restore_and_compare(
        &self,
        backup: &Manifest,
        new_prefix: &Bytes,
        pass: Pass,
    ) -> Option<()> {
        let (manifest, mut keys) = (without_raw_keys(backup), 0);
        let restore = Restore {
            cluster: &*self.host,
            place: &self.host.place,
            nearby: &self.host.place,
            manifest: &manifest,
            prefix: PREFIX.into(),
            new_prefix: new_prefix.clone(),
        };
        for file in restore.files() {
            let pairs = self.host.pairs(file).await;
            keys += pairs.iter().filter(|it| it.key.starts_with(PREFIX)).count() as u64;
        }
        let passes = async {
            restore.run(pass, |_, _| {}).await?;
            restore.remove_others(Pass::Write, 0).await?;
            let tally = restore.run(Pass::Compare, |_, _| {}).await?;
            Ok((tally, restore.remove_others(Pass::Compare, 0).await?))
        };
        let (tally, others) = self.host.until_crash(Box::pin(passes)).await?;
        if (tally.keys, tally.equal, others) != (keys, keys, 0) {
            let violation =
                format!("B2: {keys} keys were restored as {tally:?}, beside {others} others");
            self.findings
                .send(Err(violation))
                .expect("the bank outlives its tasks");
        }
        Some(())
    }
}

/// Moves a backup's raw keys into a keyspace, so that clients' scans do not see their copies.
fn without_raw_keys(backup: &Manifest) -> Manifest {
    let mut backup = backup.clone();
    for part in &mut backup.parts {
        part.files.retain(|it| it.family() != Family::KeyspaceRaw);
        for file in part
            .files
            .iter_mut()
            .filter(|it| it.family() == Family::Raw)
        {
            file.set_family(Family::KeyspaceRaw);
        }
    }
    backup
}

fn bounds(part: &Part) -> Bounds<'_> {
    Bounds::new(&part.start_key, &part.end_key)
}
