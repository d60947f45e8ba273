//! Takes backups concurrently with the workload and faults, and restores them under new prefixes
//! (B2).
//!
//! A backup's contents are added to the histories as reads. Transactional keys count as read at the
//! backup's timestamp, and each region's raw keys as read at one instant.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use bytes::Bytes;
use tinykv_backup::{Location, add_tally, file};
use tinykv_keys::{Bounds, KeyView};
use tinykv_proto::backup::{ExportRegionRequest, Family, File, Part, RestoreFileRequest, Tally};

use super::net::{CallFailed, Net};
use super::text;
use tinykv_checker::{Action, Operation, Outcome};
use tinykv_isolation::history::History;
use tinykv_isolation::jobs::list;

pub(super) struct Backups {
    pub(super) net: Arc<Net>,
    pub(super) history: Arc<History>,
    pub(super) place: Location,
    /// All raw keys. The accounts use the same names.
    pub(super) keys: Vec<String>,
    /// The channel for reads of raw keys and for violations.
    pub(super) findings: Sender<Result<Operation, String>>,
}

impl Backups {
    pub(super) async fn work(self) {
        self.place.claim(1).await.expect("it is empty");
        let mut previous = BTreeMap::new();
        while !self.net.is_closing() {
            let _is_tried_again = self.back_up(&mut previous).await;
            let pause_ms_max = if self.net.chance(2) { 1 } else { 3_000 };
            self.net
                .sleep(Duration::from_millis(self.net.random_below(pause_ms_max)))
                .await;
        }
    }

    async fn back_up(&self, previous: &mut BTreeMap<String, Part>) -> Result<(), CallFailed> {
        let timestamp = self.net.timestamp().await;
        self.net
            .sleep(Duration::from_millis(self.net.random_below(300)))
            .await;
        let mut parts: Vec<Part> = Vec::new();
        for key in &self.keys {
            if parts
                .iter()
                .any(|part| bounds(part).contains_encoded(key.as_bytes()))
            {
                continue;
            }
            let mut part = self.export(key, timestamp, previous.get(key)).await?;
            // Export again immediately. Only then can a busy region be unchanged and still hold a
            // version that was too new for the previous export.
            if self.net.chance(2) {
                part = self
                    .export(key, self.net.timestamp().await, Some(&part))
                    .await?;
            }
            previous.insert(key.clone(), part.clone());
            parts.push(part);
        }
        if self.net.chance(4) {
            for file in parts.iter().flat_map(|part| &part.files) {
                self.restore(file, timestamp).await?;
            }
        }
        Ok(())
    }

    async fn export(
        &self,
        key: &str,
        timestamp: u64,
        known: Option<&Part>,
    ) -> Result<Part, CallFailed> {
        let begun = self.net.now();
        let request = ExportRegionRequest {
            timestamp,
            previous: known.and_then(|it| it.stamp),
            ..Default::default()
        };
        let part = self.net.call(key, request).await?.part.unwrap_or_else(|| {
            self.history.probe("backup_kept_a_region");
            known.expect("it named the state").clone()
        });
        self.record(&part, timestamp, begun).await;
        Ok(part)
    }

    async fn record(&self, part: &Part, timestamp: u64, begun: Duration) {
        let mut values = BTreeMap::new();
        for described in &part.files {
            let contents = self
                .place
                .read_file(described)
                .await
                .expect("it was written");
            for block in file::verified_blocks(described, contents, self.place.keys())
                .expect("it is plain")
                .expect("it is whole")
            {
                let pairs = file::decode_pairs(&block).expect("it is whole");
                values.extend(
                    pairs
                        .iter()
                        .map(|it| ((described.family(), text(&it.key)), text(&it.value))),
                );
            }
        }
        let (begin, end) = (begun.as_nanos() as u64, self.net.now().as_nanos() as u64);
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

    /// Restores a file under a new prefix. Raw keys go into a keyspace, so that clients' scans do
    /// not see them.
    async fn restore(&self, file: &File, timestamp: u64) -> Result<(), CallFailed> {
        let mut file = file.clone();
        match file.family() {
            Family::Raw => file.set_family(Family::KeyspaceRaw),
            Family::Transactional if !file.last_key.starts_with(b"s") => {}
            // Skip restored copies, because copying them again would grow the data without bound.
            _ => return Ok(()),
        }
        let new_prefix = Bytes::from(format!("s{timestamp}/{}/", self.net.now().as_nanos()));
        let mut tally = Tally::default();
        for writes in [true, false] {
            let mut key = new_prefix.clone();
            while !key.is_empty() {
                let (file, new_prefix, start_key) =
                    (Some(file.clone()), new_prefix.clone(), key.clone());
                let request = RestoreFileRequest {
                    file,
                    new_prefix,
                    start_key,
                    writes,
                    // The keys are new, so all are written with or without `keeps_values`.
                    keeps_values: self.net.now().as_micros().is_multiple_of(2),
                    ..Default::default()
                };
                let answer = self
                    .net
                    .call_with_view(KeyView::Encoded, key, request)
                    .await?;
                add_tally(&mut tally, &answer.tally.unwrap_or_default());
                key = answer.resume_key;
            }
        }
        self.history.probe("backup_restored");
        if tally.equal != file.keys {
            self.findings
                .send(Err(format!("B2: {file:?} was restored as {tally:?}")))
                .expect("the bank outlives its tasks");
        }
        Ok(())
    }
}

fn bounds(part: &Part) -> Bounds<'_> {
    Bounds::new(&part.start_key, &part.end_key)
}
