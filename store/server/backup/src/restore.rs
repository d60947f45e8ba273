//! Coordinates a restore. Region leaders read the backup's files and either compare them with their
//! regions or write them.
//!
//! A client's lock belongs to a running program, so no pass writes, replaces or removes one.

mod others;

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{TryStreamExt, stream};
use parking_lot::Mutex;
use tinykv_keys::cluster_version::EXPIRY_DELAY_FROM;
use tinykv_keys::{Bounds, Database, RoutingKey};
use tinykv_proto::backup::{
    Cursor, Family, File, Manifest, RestoreFileRequest, RestoreFileResponse, Tally,
};

use crate::file::{decode_cursor, encode_cursor};
use crate::retry::{RetryPolicy, no_leader, with_retries};
use crate::{Error, Host, Location, manifest};

/// Regions are pre-split so that each receives about this many bytes of files.
const REGION_BYTES: u64 = 32 << 20;

/// The action of one pass over all files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// Verifies the files and compares them with the cluster.
    Compare,
    /// Writes all keys, overwriting existing values.
    Write,
    /// Writes only the keys that have no value when the pass reaches them.
    Add,
}

/// A restore of the backup's keys with a given prefix into a cluster.
#[derive(Debug)]
pub struct Restore<'a> {
    /// The target cluster.
    pub cluster: &'a dyn Host,
    /// The backup's location.
    pub place: &'a Location,
    /// A location with the same files, from which this process reads them itself.
    pub nearby: &'a Location,
    /// The backup's manifest. Its `clock_lag_ms` is taken to count from the target cluster's time.
    pub manifest: &'a Manifest,
    /// The prefix that selects keys in the backup.
    pub prefix: Bytes,
    /// The prefix that replaces `prefix` in the cluster. If `prefix` is empty, keys stay in their Redis
    /// databases, unless this prefix names one: then database 0 moves there, and the others are left out.
    pub new_prefix: Bytes,
}

impl Restore<'_> {
    /// Returns the files that may contain keys with the prefix.
    pub fn files(&self) -> Vec<&File> {
        let prefix = &self.prefix;
        let may_hold = |it: &&File| {
            it.last_key >= prefix && (it.first_key < prefix || it.first_key.starts_with(prefix))
        };
        manifest::files(self.manifest).filter(may_hold).collect()
    }

    /// Runs one pass. After each step, calls `advanced` with the bytes of that step and the total
    /// number of keys so far.
    pub async fn run(&self, pass: Pass, advanced: impl Fn(u64, u64)) -> Result<Tally, Error> {
        let files = self.files();
        with_retries(self.cluster, || self.place.check_files(&files)).await?;
        self.cluster.refresh().await?;
        if self.expiry_delay_ms() > 0 {
            // An older store would let the keys expire early.
            self.cluster
                .require_version(EXPIRY_DELAY_FROM, "backups of a cluster whose clock lagged")
                .await?;
        }
        if pass != Pass::Compare {
            self.split().await?;
        }
        let total = Mutex::new(Tally::default());
        let on_step = |tally: Tally| {
            let mut total = total.lock();
            add_tally(&mut total, &tally);
            advanced(tally.bytes, total.keys);
        };
        let share_a_key =
            |one: &&File, next: &&File| one.family == next.family && one.last_key == next.first_key;
        let at_once = self.cluster.store_count() + 1;
        let (databases, mut parts) = (self.of_databases(), vec![(self, files)]);
        for restore in &databases {
            let files = restore.files().into_iter().filter(|it| has_databases(it));
            parts.push((restore, files.collect()));
        }
        let mut runs = Vec::new();
        for (restore, files) in &parts {
            runs.extend(
                files
                    .chunk_by(share_a_key)
                    .map(|files| Ok((*restore, files))),
            );
        }
        stream::iter(runs)
            .try_for_each_concurrent(at_once, |(restore, files)| {
                restore.run_in_order(files, pass, &on_step)
            })
            .await?;
        Ok(total.into_inner())
    }

    /// Returns the time that is added to each expiry, so that the key keeps the time it had left. The backup's
    /// own cluster continues the time in which the expiries are given.
    fn expiry_delay_ms(&self) -> u64 {
        if self.manifest.cluster_id == self.cluster.cluster_id() {
            return 0;
        }
        self.manifest.clock_lag_ms.try_into().unwrap_or(0)
    }

    /// Returns whether the new prefix would take keys out of their databases.
    fn prefixes_all_keys(&self) -> bool {
        self.prefix.is_empty() && !self.new_prefix.is_empty()
    }

    /// Returns the restores that put the new prefix after those of databases 1 to 15, if that is needed.
    fn of_databases(&self) -> Vec<Restore<'_>> {
        if !self.prefixes_all_keys() || self.new_prefix.starts_with(Database::RESERVED) {
            return Vec::new();
        }
        let of_database = |number: u8| {
            let database = Database::new(number.into())?;
            Some(Restore {
                prefix: database.raw_key(&[])?.into(),
                new_prefix: database.raw_key(&self.new_prefix)?.into(),
                ..*self
            })
        };
        (1..Database::COUNT).filter_map(of_database).collect()
    }

    /// Processes files one after the other, because a collection continues from each into the next.
    async fn run_in_order(
        &self,
        files: &[&File],
        pass: Pass,
        on_step: &impl Fn(Tally),
    ) -> Result<(), Error> {
        let (mut cursor, mut patience) = (Cursor::default(), RetryPolicy::default());
        for file in files {
            cursor.key = self.new_key(&file.first_key);
            loop {
                match self.step(file, &cursor, pass).await {
                    Ok(answer) => {
                        on_step(answer.tally.unwrap_or_default());
                        cursor = decode_cursor(file.family(), answer.resume_key)?;
                        patience = RetryPolicy::default();
                        if cursor.key.is_empty() {
                            break;
                        }
                    }
                    Err(error) => {
                        patience.wait(self.cluster, error).await?;
                        let _the_old_routes_may_do = self.cluster.refresh().await;
                    }
                }
            }
        }
        Ok(())
    }

    /// Processes a file from the cursor to the end of its region.
    async fn step(
        &self,
        file: &File,
        cursor: &Cursor,
        pass: Pass,
    ) -> Result<RestoreFileResponse, Error> {
        let regions = self.cluster.regions();
        let region = regions
            .iter()
            .find(|it| contains(&it.bounds(), file.family(), &cursor.key))
            .ok_or_else(no_leader)?;
        let request = RestoreFileRequest {
            context: region.context(),
            url: self.place.url().to_owned(),
            file: Some(file.clone()),
            prefix: self.prefix.clone(),
            new_prefix: self.new_prefix.clone(),
            start_key: encode_cursor(file.family(), cursor),
            writes: pass != Pass::Compare,
            keeps_values: pass == Pass::Add,
            expiry_delay_ms: self.expiry_delay_ms(),
            skips_databases: self.prefixes_all_keys() && has_databases(file),
        };
        let answer = self.cluster.restore_file(region.leader.store_id, request);
        let answer = answer.await?;

        // A full disk needs the operator, so waiting for it would only hide the reason.
        let refusal = answer.region_error.as_ref();
        if let Some(full) = refusal.and_then(|it| it.disk_full.as_ref()) {
            return Err(Error::Refused(format!(
                "disk full: {}; free some space, and run the restore again",
                full.reason
            )));
        }
        region.check_response::<RestoreFileRequest>(answer)
    }

    /// Returns a key of the backup under its new prefix. A key outside the prefix becomes the new prefix.
    fn new_key(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(&self.prefix[..]).unwrap_or_default();
        [&self.new_prefix, rest].concat().into()
    }

    /// Returns the shortest border between two consecutive files. All users see the bounds of regions, so a
    /// border must not show a whole key.
    fn border_between(&self, previous: &File, next: &File) -> Option<RoutingKey> {
        let [lower, upper] = [&previous.last_key, &next.first_key].map(|key| {
            if has_databases(next) {
                RoutingKey::cut_before_raw(&self.new_key(key))
            } else {
                RoutingKey::of_encoded(&self.new_key(key))
            }
        });
        (lower < upper).then(|| upper.shortest_above(lower.as_bytes()))
    }

    /// Pre-splits regions while they are empty and cheap to move. A region that is not split here
    /// splits later by size.
    async fn split(&self) -> Result<(), Error> {
        let (mut borders, mut bytes) = (BTreeSet::new(), 0);
        for [previous, next] in self.files().array_windows() {
            bytes += previous.size;
            if bytes >= REGION_BYTES
                && let Some(border) = self.border_between(previous, next)
            {
                bytes = 0;
                borders.insert(border);
            }
        }
        self.cluster.split(borders).await
    }
}

/// Returns whether a file's family is divided into Redis's databases.
fn has_databases(file: &File) -> bool {
    matches!(file.family(), Family::Raw | Family::Collections)
}

/// Returns whether a range of routing keys contains `key` of the given family.
pub fn contains(bounds: &Bounds<'_>, family: Family, key: &[u8]) -> bool {
    match family {
        Family::Raw | Family::Collections => bounds.contains_raw(key),
        Family::KeyspaceRaw | Family::Transactional => bounds.contains_encoded(key),
    }
}

/// Adds one tally to another.
pub fn add_tally(total: &mut Tally, more: &Tally) {
    total.keys += more.keys;
    total.bytes += more.bytes;
    total.expired += more.expired;
    total.locks += more.locks;
    total.equal += more.equal;
    total.different += more.different;
    total.checksum = total.checksum.wrapping_add(more.checksum);
}
