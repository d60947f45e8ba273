//! Copies of applied entries that a peer still lacks when the log must drop them.
//!
//! Each group has one file of log records. The files are a cache: they are never synced, they are
//! removed at startup, and after any error the group's copies are dropped, so that its peer gets a
//! snapshot. A larger log would not do, because its index is in memory and a restart reads all of it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use parking_lot::Mutex;
use tinykv_raft::{Entry, GroupId, LogIndex};

use crate::{WalReader, codec};

/// Target size of a record, which is the unit of reading.
const RECORD_BYTES: usize = 256 << 10;

/// The files take at most `1 / DISK_DIVISOR` of the disk, and never more than remains free.
const DISK_DIVISOR: u64 = 20;

/// The spilled entries of all groups of one log.
#[derive(Debug)]
pub struct Spill {
    log: WalReader,
    dir: PathBuf,
    /// A leaf lock.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    groups: BTreeMap<GroupId, Retained>,
    /// The groups that keep the log above its target size until their entries are copied.
    requested: BTreeSet<GroupId>,
    /// The numbers of the files to remove.
    obsolete: Vec<u64>,
    /// The size of all records.
    bytes: u64,
    last_file: u64,
    is_claimed: bool,
}

#[derive(Debug)]
struct Retained {
    /// A peer needs the entries after this index.
    after: LogIndex,
    file: u64,
    /// The file's records. Their entries are consecutive.
    records: Vec<RecordEnd>,
}

#[derive(Clone, Copy, Debug, Default)]
struct RecordEnd {
    /// The record's last entry.
    last: LogIndex,
    /// The file offset after the record.
    offset: u64,
}

impl Spill {
    /// Creates an empty spill, and removes the files of an earlier process from `dir`.
    pub fn open(log: WalReader, dir: PathBuf) -> io::Result<Spill> {
        if log.env.exists(&dir)? {
            for entry in log.env.list_dir(&dir)? {
                log.env.remove_file(&dir.join(entry.name))?;
            }
        }
        Ok(Spill {
            log,
            dir,
            state: Mutex::default(),
        })
    }

    /// Sets the index after which a peer needs a group's entries. `None` drops the group's copies.
    pub fn retain(&self, group: GroupId, after: Option<LogIndex>) {
        let state = &mut *self.state.lock();
        if let Some((after, kept)) = after.zip(state.groups.get_mut(&group))
            && after <= kept.end().last
        {
            kept.after = kept.after.max(after);
            return;
        }
        state.remove(group);
        if let Some(after) = after {
            state.last_file += 1;
            state.groups.insert(
                group,
                Retained {
                    after,
                    file: state.last_file,
                    records: Vec::new(),
                },
            );
        }
    }

    /// Drops all copies.
    pub fn clear(&self) {
        let mut state = self.state.lock();
        while let Some(group) = state.groups.keys().next().copied() {
            state.remove(group);
        }
    }

    /// Returns the index up to which the log may drop a retained group's entries, or `None` for any
    /// other group. If that is below `wanted`, the next [`Spill::run`] copies more.
    pub fn request(&self, group: GroupId, wanted: LogIndex) -> Option<LogIndex> {
        let mut state = self.state.lock();
        let copied = state.groups.get(&group)?.end().last;
        if copied < wanted {
            state.requested.insert(group);
        }
        Some(copied)
    }

    /// Returns the size of the files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.state.lock().bytes
    }

    /// Claims the pending work, if there is any. The caller must then call [`Spill::run`] once.
    pub fn claim(&self) -> bool {
        let mut state = self.state.lock();
        let is_idle = state.requested.is_empty() && state.obsolete.is_empty();
        !is_idle && !std::mem::replace(&mut state.is_claimed, true)
    }

    /// Copies the requested groups' entries up to their `flushed` index, and removes unneeded files.
    pub fn run(&self, flushed: impl Fn(GroupId) -> LogIndex) {
        let requested = std::mem::take(&mut self.state.lock().requested);
        for group in requested {
            let start = self
                .state
                .lock()
                .groups
                .get(&group)
                .map(|it| (it.file, it.end()));
            if let Some((file, end)) = start
                && self.copy(group, file, end, flushed(group)).is_none()
            {
                let mut state = self.state.lock();
                state.obsolete.push(file);
                if state.groups.get(&group).is_some_and(|it| it.file == file) {
                    state.remove(group);
                }
            }
        }
        let obsolete = std::mem::take(&mut self.state.lock().obsolete);
        for file in obsolete {
            // The next start removes a file that remains.
            let _ = self.log.env.remove_file(&self.path(file));
        }
        self.state.lock().is_claimed = false;
    }

    /// Like [`WalReader::entries`]. Returns `None` if `from` was not copied or cannot be read.
    pub fn entries(
        &self,
        group: GroupId,
        from: LogIndex,
        upto: LogIndex,
        bytes_max: usize,
    ) -> Option<Vec<Entry>> {
        let (file, start, end) = {
            let state = self.state.lock();
            let kept = state.groups.get(&group)?;
            let (before, rest) = kept
                .records
                .split_at(kept.records.partition_point(|it| it.last < from));
            (
                kept.file,
                before.last().map_or(0, |it| it.offset),
                rest.first()?.offset,
            )
        };
        let mut record = vec![0; (end - start) as usize];
        self.log
            .env
            .open(&self.path(file))
            .ok()?
            .read_exact_at(&mut record, start)
            .ok()?;
        let (owner, mut entries) = codec::next_record(self.log.log_id, &record, 0)?.entries()?;
        entries.retain(|it| (from..=upto).contains(&it.id.index));
        let mut bytes = 0;
        entries.retain(|it| {
            bytes += it.size();
            bytes <= bytes_max || it.id.index == from
        });
        (owner == group && entries.first()?.id.index == from).then_some(entries)
    }

    /// Appends the entries after `end` to a file. Returns `None` if the file must be dropped.
    fn copy(&self, group: GroupId, number: u64, mut end: RecordEnd, upto: LogIndex) -> Option<()> {
        if end.last >= upto {
            return Some(());
        }
        let (env, path) = (&self.log.env, self.path(number));
        let file = match end.offset {
            0 => env
                .create_dir_all(&self.dir)
                .and_then(|()| env.create(&path))
                .ok()?,
            _ => env.open(&path).ok()?,
        };
        let free = env.available_space(&self.dir).ok()?;
        let bytes_max = free
            .midpoint(self.bytes())
            .min(env.total_space(&self.dir).unwrap_or(free) / DISK_DIVISOR);
        while end.last < upto {
            let entries = self
                .log
                .entries(group, end.last.next(), upto, RECORD_BYTES)
                .ok()?;
            let mut record = Vec::new();
            codec::encode_entries(self.log.log_id, &mut record, group, &entries, false);
            let len = record.len() as u64;
            if self.bytes() + len > bytes_max {
                return None;
            }
            file.write_at(&record, end.offset).ok()?;
            end = RecordEnd {
                last: entries.last()?.id.index,
                offset: end.offset + len,
            };
            let mut state = self.state.lock();
            state
                .groups
                .get_mut(&group)
                .filter(|it| it.file == number)?
                .records
                .push(end);
            state.bytes += len;
        }
        Some(())
    }

    fn path(&self, file: u64) -> PathBuf {
        self.dir.join(format!("{file:08}.spill"))
    }
}

impl State {
    fn remove(&mut self, group: GroupId) {
        if let Some(kept) = self
            .groups
            .remove(&group)
            .filter(|it| !it.records.is_empty())
        {
            self.bytes -= kept.end().offset;
            self.obsolete.push(kept.file);
        }
    }
}

impl Retained {
    fn end(&self) -> RecordEnd {
        self.records.last().copied().unwrap_or(RecordEnd {
            last: self.after,
            offset: 0,
        })
    }
}
