//! The checks after the last client has stopped: all copies are equal, both sites are healthy, and deleting
//! everything returns the space.

use std::time::Duration;

use tinykv_client::Scan;
use tinykv_records::UtcTime;

use super::Run;
use super::sites::backup_url;
use crate::chaos::contents::Contents;
use crate::chaos::ctl::{Ctl, repeat};
use crate::chaos::fleet::{Fleet, STORES};
use crate::chaos::load::PREFIX;
use crate::chaos::tellers::{AUDIT_DEADLINE, connect};
use crate::{Cluster, Node, scenario};

/// Number of MVCC keys that one transaction deletes.
const DELETES_MAX: usize = 500;

/// The tables of a site must shrink to this fraction of their size.
const SHRINKAGE_MIN: u64 = 20;

/// The time for which old versions and journals are kept after the deletion.
const KEEP_TIME: Duration = Duration::from_secs(10);

/// The raw keys and the MVCC keys of a cluster.
struct Keys([Contents; 2]);

impl Run<'_> {
    /// Compares the primary with a scheduled backup, and with the standby after its promotion.
    pub(super) async fn compare_copies(&mut self) -> Result<(), String> {
        let (primary, stopped) = (self.sites.operator(self.sites.primary), UtcTime::now());
        let keys = Keys::export(&primary).await?;
        self.counts.insert("raw_keys", keys.0[0].len() as u64);
        self.counts.insert("mvcc_keys", keys.0[1].len() as u64);
        self.await_standby().await?;
        self.check_health().await?;

        self.log("restoring the next scheduled backup");
        let restored = Box::pin(self.restore_backup_after(stopped)).await?;
        keys.require_equal(&restored, "a restored backup")?;

        self.log("verifying the archive, and promoting the standby");
        let verify = format!("archive verify {}", self.sites.archive_url());
        primary.run(&verify).await?;
        self.switch().await?;
        self.on_switch();
        let promoted = Keys::export(&self.sites.operator(self.sites.primary)).await?;
        keys.require_equal(&promoted, "the standby")?;
        self.check_health().await
    }

    /// Waits until `status` is healthy at both sites, and compares their replicas.
    async fn check_health(&self) -> Result<(), String> {
        for ctl in [0, 1].map(|site| self.sites.operator(site)) {
            repeat(|| async {
                let Err(problem) = ctl.run("status").await else {
                    return Ok(());
                };
                let status = ctl.state("status").await?;
                Err(format!("{problem}: {}", status["problems"]))
            })
            .await?;
            ctl.run("check").await?;
        }
        Ok(())
    }

    /// Restores the first scheduled backup after `time` into a new cluster, and returns its keys.
    async fn restore_backup_after(&self, time: UtcTime) -> Result<Keys, String> {
        let (primary, url) = (
            self.sites.operator(self.sites.primary),
            backup_url(self.sites.primary),
        );
        let id = repeat(|| async {
            let backups = primary.state(&format!("backup list {url}")).await?;
            let mut listed = backups.as_array().into_iter().flatten();
            let newer = listed.find(|it| {
                let began = it["time"].as_str().and_then(|it| UtcTime::parse(it).ok());
                began > Some(time)
            });
            let id = newer.and_then(|it| it["id"].as_str().map(str::to_owned));
            id.ok_or(format!("no backup has begun since {time}"))
        })
        .await?;

        let mut cluster =
            Cluster::new(&self.sites.new_program, 1, 1).map_err(|it| it.to_string())?;
        cluster.site(Node::Store(0)).environment = vec![self.sites.key_variable()];
        let cluster = scenario::start(cluster).await?;
        let ctl = Ctl {
            placements: cluster.placements(),
            environment: vec![self.sites.key_variable()],
            ..primary
        };
        ctl.run(&format!("restore {url} {id} --without-users"))
            .await?;
        Keys::export(&ctl).await
    }

    /// Deletes all keys at the primary, and waits for the tables of both sites to shrink.
    pub(super) async fn delete_everything(&mut self) -> Result<(), String> {
        let before = self.sites.fleets.each_ref().map(table_bytes);
        self.log(&format!("deleting everything, from {before:?} B of tables"));
        let primary = self.sites.operator(self.sites.primary);
        for setting in ["gc_life_ms", "watch_keep_ms"] {
            let line = format!("config set {setting} {}", KEEP_TIME.as_millis());
            primary.run(&line).await?;
        }
        let line = format!("del --raw --yes --prefix {PREFIX}");
        primary.run(&line).await?;
        let deleted = Box::pin(delete_mvcc_keys(&primary)).await;
        deleted.map_err(|error| format!("deleting the MVCC keys: {error}"))?;

        let after = repeat(|| async {
            let after = self.sites.fleets.each_ref().map(table_bytes);
            if (0..after.len()).all(|site| after[site] < before[site] / SHRINKAGE_MIN) {
                Ok(after)
            } else {
                Err(format!(
                    "the sites keep {after:?} of {before:?} B of tables"
                ))
            }
        })
        .await?;
        self.log(&format!("{after:?} B of tables are left"));
        self.check_health().await
    }
}

impl Keys {
    async fn export(ctl: &Ctl) -> Result<Keys, String> {
        Ok(Keys([
            Contents::export(ctl, "--raw").await?,
            Contents::export(ctl, "--txn").await?,
        ]))
    }

    fn require_equal(&self, copy: &Keys, name: &str) -> Result<(), String> {
        let mut kinds = self.0.iter().zip(&copy.0);
        match kinds.find_map(|(own, copied)| own.difference(copied)) {
            Some(difference) => Err(format!("{name} differs from the primary: {difference}")),
            None => Ok(()),
        }
    }
}

async fn delete_mvcc_keys(ctl: &Ctl) -> Result<(), Box<dyn std::error::Error>> {
    let client = connect(&ctl.placements, AUDIT_DEADLINE).await?;
    let snapshot = client.snapshot().await?;
    let pairs = snapshot.scan(Scan::prefix(PREFIX)).collect().await?;
    for pairs in pairs.chunks(DELETES_MAX) {
        let transaction = client.begin().await?;
        for (key, _) in pairs {
            transaction.delete(key.clone());
        }
        transaction.commit().await?;
    }
    Ok(())
}

/// Returns the size of the tables and value files of a site's stores.
fn table_bytes(fleet: &Fleet) -> u64 {
    let dirs = (0..STORES).map(|it| fleet.cluster.data_dir(Node::Store(it)).join("engine/lsm"));
    let files = dirs.flat_map(|it| it.read_dir()).flatten().flatten();
    // A manifest grows to a fixed limit, however little data there is.
    let files = files.filter(|it| !it.file_name().as_encoded_bytes().starts_with(b"MANIFEST"));
    // A file that is removed meanwhile has no size.
    files.flat_map(|it| it.metadata()).map(|it| it.len()).sum()
}
