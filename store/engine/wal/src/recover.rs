//! Opens a log directory and recovers a writable log from it.
//!
//! A recovered log never continues in its last segment. The writer starts a new segment, whose
//! first frame records where the valid log ended. A discarded torn tail can therefore never
//! reappear, and no frame overwrites bytes whose durability is unknown. The first frame also
//! records which groups are damaged, and is synced before recovery returns.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tinykv_env::{Env, create_dir_durably};
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{GroupId, GroupMap};

use crate::codec::next_record;
use crate::frame::{FRAME_HEADER_BYTES, FrameHeader};
use crate::index::{Index, SegmentUse, Tombstone};
use crate::scan::{Chain, Scan, read_segment_file};
use crate::segment::{self, Listing, Pool, Segment};
use crate::stored::StoredRecord;
use crate::writer::{LogEnd, Wal};
use crate::{Damage, Position, Recovered, WalError, WalOptions, watermark};

/// See [`Wal::open`].
pub(crate) fn open(
    env: Arc<dyn Env>,
    dir: &Path,
    options: WalOptions,
) -> Result<(Wal, Recovered), WalError> {
    options.validate()?;
    create_dir_durably(&*env, dir)?;
    let listing = segment::list(&*env, dir)?;
    if listing.has_identity {
        return open_existing(env, dir, options, &listing);
    }
    segment::remove_leftover_files(&*env, dir, &listing)?;
    create(env, dir, options)
}

/// Creates a new log. The identity file is written last, and the directory is not a log until it
/// exists.
fn create(
    env: Arc<dyn Env>,
    dir: &Path,
    options: WalOptions,
) -> Result<(Wal, Recovered), WalError> {
    let log_id = env.random_u64();
    let pool = Pool::new(env.clone(), dir, options.segment_bytes, &[]);
    let mut wal = Wal::new(env.clone(), dir, options, log_id, pool);
    // No error is fatal here, because the log does not exist yet and has acknowledged nothing.
    wal.begin_segment(1, Vec::new())
        .map_err(|error| match error {
            WalError::Failed(error) => WalError::Io(error),
            other => other,
        })?;
    segment::write_identity(&*env, dir, log_id)?;
    let recovered = Recovered {
        durable: wal.durable(),
        ..Recovered::default()
    };
    Ok((wal, recovered))
}

fn open_existing(
    env: Arc<dyn Env>,
    dir: &Path,
    options: WalOptions,
    listing: &Listing,
) -> Result<(Wal, Recovered), WalError> {
    let log_id = segment::read_identity(&*env, dir)?;
    let (scan, mut chain) = find_log(&*env, dir, log_id, listing)?;
    let pool = Pool::new(env.clone(), dir, options.segment_bytes, &listing.files);
    let mut wal = Wal::new(env.clone(), dir, options, log_id, pool);
    let mut index = replay(log_id, &scan, &chain)?;
    mark_damaged(&mut index, &mut chain, dir);
    sync_tail(&mut wal, &index, &chain)?;
    // Each frame records the number of files, so a file created by a killed process must be durable
    // before the next frame is written (D2).
    env.sync_dir(dir).map_err(|e| wal.sync_error(e))?;
    let damaged = damage_records(&index, &chain);
    let recovered_groups = index.recovered_groups();
    let tombstones = index.tombstones.iter();
    let tombstones = tombstones.map(|(id, t)| (*id, t.payload.clone())).collect();

    for file in scan.files {
        if !index.segments.contains_key(&file.segment) {
            let whole = file.segment > 0 && file.len == wal.options.segment_bytes;
            wal.pool.add(file.file, if whole { file.len } else { 0 });
        }
    }
    wal.index = Arc::new(Mutex::new(index));
    wal.end = LogEnd {
        offset: 0,
        previous_end: chain.end,
        number: chain.frames.last().map_or(0, |frame| frame.number),
        watermark: chain.watermark,
    };
    wal.durable = chain.end;
    wal.oldest = chain.oldest;
    wal.damage_known_upto = if chain.damage.is_empty() {
        chain.damage_known_upto
    } else {
        chain.end
    };
    wal.begin_segment(chain.segment_max + 1, damaged)?;
    if listing.has_marker {
        segment::remove_marker(&*env, dir)?;
    }
    let recovered = Recovered {
        groups: recovered_groups,
        tombstones,
        damaged: chain.damage,
        corrected: chain.corrected,
        durable: wal.durable(),
        torn_frames: chain.torn,
    };
    Ok((wal, recovered))
}

/// Determines the log's frames and its damage, after correcting a flipped bit at its end.
fn find_log(
    env: &dyn Env,
    dir: &Path,
    log_id: u64,
    listing: &Listing,
) -> Result<(Scan, Chain), WalError> {
    let read = || {
        let scan = Scan::read(env, log_id, &listing.files)?;
        let chain = scan.chain(dir).ok_or_else(|| WalError::Unusable {
            path: dir.to_owned(),
            what: "not one frame of the log can be read",
        })?;
        Ok::<_, WalError>((scan, chain))
    };
    let (mut scan, mut chain) = read()?;

    // The corrected frame is above the watermark, so `sync_tail` makes the correction durable.
    if let Some((file, flip)) = scan.flip_after(&chain)
        && !planted(Mutant::DamagedTailCalledTorn)
    {
        file.file.write_at(&[flip.byte], flip.offset)?;
        let corrected = Damage {
            path: file.path.clone(),
            offset: flip.offset,
            what: "a bit at the end of the log was wrong",
        };
        (scan, chain) = read()?;
        chain.corrected = Some(corrected);
    }

    // Only now is the end known, which the evidence outside the frames may contradict.
    let watermark = if listing.has_watermark {
        watermark::read(env, dir, log_id)?
    } else {
        Position::default()
    };
    scan.check_end(dir, &mut chain, watermark);
    if listing.has_marker {
        chain.damage.push(Damage {
            path: segment::marker_path(dir),
            offset: 0,
            what: "an fsync failed before the last restart",
        });
    }
    Ok((scan, chain))
}

/// Builds a new index from all records in the chain.
fn replay(log_id: u64, scan: &Scan, chain: &Chain) -> Result<Index, WalError> {
    let mut index = Index::default();
    let mut by_segment: BTreeMap<u32, Vec<&FrameHeader>> = BTreeMap::new();
    for frame in &chain.frames {
        let frames = by_segment.entry(frame.position.segment()).or_default();
        frames.push(frame);
    }
    for scanned in &scan.files {
        if let Some(last) = by_segment.get(&scanned.segment).and_then(|it| it.last()) {
            let segment = SegmentUse {
                end: last.end(),
                segment: Arc::new(Segment {
                    number: scanned.segment,
                    file: scanned.file.clone(),
                    len: scanned.len,
                }),
                groups: GroupMap::default(),
            };
            index.segments.insert(scanned.segment, segment);
        }
    }
    for (number, frames) in by_segment {
        let segment = index.segments[&number].segment.clone();
        let contents = read_segment_file(&segment.file)?;
        for frame in frames {
            replay_frame(log_id, &mut index, &contents, frame).ok_or_else(|| {
                WalError::Unusable {
                    path: segment.file.path().to_owned(),
                    what: "a valid frame holds a record that this version cannot read",
                }
            })?;
        }
    }
    index.written = chain.end;
    index.durable = chain.end;
    Ok(index)
}

fn replay_frame(
    log_id: u64,
    index: &mut Index,
    contents: &[u8],
    frame: &FrameHeader,
) -> Option<()> {
    // Verify the frame again, because the file may have changed since the scan.
    FrameHeader::open(log_id, contents, frame.position.offset()).ok()?;
    let start = (frame.position.offset() + FRAME_HEADER_BYTES) as usize;
    let payload = contents.get(start..start + frame.payload_len as usize)?;
    let mut at = 0;
    while at < payload.len() {
        let found = next_record(log_id, payload, at)?;
        let stored = found.decode()?;
        let position = frame.position.0 + u64::from(FRAME_HEADER_BYTES) + at as u64;
        index.apply(&stored, Position(position), found.len as u32);
        at += found.len;
    }
    Some(())
}

/// Marks all groups as damaged if any damage was found, because an unreadable frame may have held
/// records of any group.
fn mark_damaged(index: &mut Index, chain: &mut Chain, dir: &Path) {
    for group in index.truncate_at_gaps() {
        let known = index.groups.get(group).is_some_and(|log| log.state.damaged);
        if !known && chain.damage.is_empty() {
            chain.damage.push(Damage {
                path: dir.to_owned(),
                offset: 0,
                what: "the log of a group has a gap",
            });
        }
    }
    if !chain.damage.is_empty() {
        for (_, log) in index.groups.iter_mut() {
            log.state.damaged = true;
        }
    }
}

/// Rewrites and syncs the frames after the watermark, which a killed process may have left only in
/// the page cache. The rewrite is needed because a sync that ran out of space leaves pages that are
/// marked clean but are not on disk.
fn sync_tail(wal: &mut Wal, index: &Index, chain: &Chain) -> Result<(), WalError> {
    for (number, used) in index.segments.range(chain.watermark.segment()..) {
        let file = &used.segment.file;
        let mut frames = chain
            .frames
            .iter()
            .filter(|frame| frame.position.segment() == *number && frame.end() > chain.watermark);
        if let Some(first) = frames.next() {
            let last = frames.next_back().unwrap_or(first);
            let start = first.position.offset();
            let mut bytes = vec![0; (last.end().offset() - start) as usize];
            file.read_exact_at(&mut bytes, u64::from(start))?;
            file.write_at(&bytes, u64::from(start))?;
        }
        file.sync_data().map_err(|e| wal.sync_error(e))?;
    }
    Ok(())
}

/// Returns the records to write if this recovery found damage: all tombstones, and the states of
/// all damaged groups. This also gives a group that lost its birth record a state record again.
///
/// Tombstones are rewritten because, after a failed sync, they may exist only in the page cache,
/// marked clean. Losing one in a power failure would let its destroyed peer serve again. If the
/// group has been created again, the tombstone is written as a copy, which does not destroy it.
fn damage_records(index: &Index, chain: &Chain) -> Vec<StoredRecord> {
    if chain.damage.is_empty() {
        return Vec::new();
    }
    let tombstone = |(id, tombstone): (&GroupId, &Tombstone)| StoredRecord::Tombstone {
        group: *id,
        payload: tombstone.payload.clone(),
        carried: index.groups.get(*id).is_some(),
    };
    let damaged = index.groups.iter().filter(|(_, log)| log.state.damaged);
    let carried = damaged.map(|(group, log)| StoredRecord::Carried {
        group,
        state: log.state.clone(),
    });
    index
        .tombstones
        .iter()
        .map(tombstone)
        .chain(carried)
        .collect()
}
