//! The MANIFEST, which is the log of version edits, and CURRENT, which names the active MANIFEST.
//!
//! ```text
//! 0      slot A   how far the file is known to be synced (written after a sync, in turns with B)
//! 4096   slot B
//! 8192   frames   length u32, checksum u32, edit, zeros up to a multiple of 4096;
//!                 the first edit is the whole state
//! ```
//!
//! An edit takes effect once its frame is synced. After a crash the file may end in an incomplete
//! frame, whose edit was never acted upon and is discarded. An invalid frame *below* the synced
//! length in a slot was acknowledged, so it is reported as corruption. Slots and frames occupy
//! separate pages, so a write never touches other data that was already synced. At most one slot is
//! being written at any time, so one is always valid.
//!
//! An edit whose sync ran out of space may still be in the file, and a recovery would apply it. The
//! files that it references are therefore kept until it is durably rolled back
//! ([`Manifest::repair`]).
//!
//! A tree never appends to a MANIFEST from before it was opened. It starts a new one with the full
//! state and points CURRENT to it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crc32c::crc32c_append;
use tinykv_env::{Env, FileHandle};
use tinykv_mutants::{Mutant, planted};

use crate::LsmError;
use crate::batch::{AppliedChange, OriginId};
use crate::codec::{Malformed, Reader};
use crate::version::{FileMeta, VersionEdit};

const CURRENT: &str = "CURRENT";
/// The name under which the next CURRENT is prepared.
pub(crate) const CURRENT_TMP: &str = "CURRENT.tmp";
const MANIFEST_PREFIX: &str = "MANIFEST-";
/// The newest version of the format.
const FORMAT_VERSION: u32 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"TinyKVmf");
const SLOT_BYTES: usize = 36;
const SLOT_OFFSETS: [u64; 2] = [0, 4096];
const FRAMES_OFFSET: u64 = 8192;
const FRAME_HEADER_BYTES: usize = 8;
/// Alignment of frames, in bytes. This is the largest unit that a disk may lose while writing part
/// of it.
const FRAME_ALIGNMENT: usize = 4096;
/// Maximum size of an edit in a frame, in bytes.
const FRAME_BYTES_MAX: u32 = 1 << 30;

/// Returns the file name of the MANIFEST with this number.
pub(crate) fn manifest_name(number: u64) -> String {
    format!("{MANIFEST_PREFIX}{number:08}")
}

/// Returns whether a file name is that of a MANIFEST.
pub(crate) fn is_manifest_name(name: &str) -> bool {
    manifest_number(name).is_some()
}

fn manifest_number(name: &str) -> Option<u64> {
    name.strip_prefix(MANIFEST_PREFIX)?.parse().ok()
}

/// The state that results from applying all edits so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ManifestState {
    /// Tables by number, with their level.
    pub(crate) files: BTreeMap<u64, (usize, FileMeta)>,
    /// Durable applied indexes.
    pub(crate) applied: BTreeMap<OriginId, u64>,
    pub(crate) last_sequence: u64,
    pub(crate) next_file: u64,
}

impl ManifestState {
    /// Applies an edit. Fails if the edit is inconsistent with the current state.
    pub(crate) fn apply(&mut self, edit: &VersionEdit) -> Result<(), Malformed> {
        self.check(edit)?;
        for number in &edit.removed {
            self.files.remove(number);
        }
        self.files
            .extend(edit.added.iter().map(|it| (it.1.number, it.clone())));
        for (origin, change) in &edit.applied {
            match change {
                AppliedChange::Advance(index) => self.applied.insert(*origin, *index),
                AppliedChange::Forget => self.applied.remove(origin),
            };
        }
        self.last_sequence = self.last_sequence.max(edit.last_sequence);
        self.next_file = self.next_file.max(edit.next_file);
        Ok(())
    }

    /// Returns the numbers of all tables and value files.
    pub(crate) fn file_numbers(&self) -> BTreeSet<u64> {
        let values = self.files.values().flat_map(|(_, it)| it.values.iter());
        values
            .map(|it| it.number)
            .chain(self.files.keys().copied())
            .collect()
    }

    fn check(&self, edit: &VersionEdit) -> Result<(), Malformed> {
        let (mut removed, mut added) = (BTreeSet::new(), BTreeSet::new());
        if !edit
            .removed
            .iter()
            .all(|it| self.files.contains_key(it) && removed.insert(*it))
        {
            return Err(Malformed("an edit removes a table that is not there"));
        }
        let is_new =
            |it: u64| (!self.files.contains_key(&it) || removed.contains(&it)) && added.insert(it);
        if !edit.added.iter().map(|(_, meta)| meta.number).all(is_new) {
            return Err(Malformed("an edit adds a table twice"));
        }
        Ok(())
    }

    fn as_edit(&self) -> VersionEdit {
        let applied = self.applied.iter();
        VersionEdit {
            added: self.files.values().cloned().collect(),
            removed: Vec::new(),
            applied: applied
                .map(|(origin, index)| (*origin, AppliedChange::Advance(*index)))
                .collect(),
            last_sequence: self.last_sequence,
            next_file: self.next_file,
        }
    }
}

/// The writer of the active MANIFEST.
#[derive(Debug)]
pub(crate) struct Manifest {
    env: Arc<dyn Env>,
    dir: PathBuf,
    file: FileHandle,
    number: u64,
    /// The offset of the next frame.
    end: u64,
    /// The size of the first frame, which holds the whole state.
    state_bytes: u64,
    /// The number of syncs so far, which determines the slot to write next.
    syncs: u64,
    state: ManifestState,
    /// Whether CURRENT is known to durably name this MANIFEST.
    is_current: bool,
    /// Whether the file has no data after `end`, and the latest slot was written.
    is_clean: bool,
    /// Files that may be removed once the MANIFEST is settled.
    unneeded: Vec<PathBuf>,
}

impl Manifest {
    /// Creates and syncs MANIFEST `number` with an initial state, and points CURRENT to it. The
    /// switch is durable once the MANIFEST is settled.
    pub(crate) fn create(
        env: &Arc<dyn Env>,
        dir: &Path,
        number: u64,
        state: ManifestState,
    ) -> Result<Manifest, LsmError> {
        let mut manifest = Manifest::write_state(env, dir, number, state)?;
        switch_current(env, dir, number)?;
        match manifest.repair() {
            // Until the directory is synced, a crash may leave either the old or the new MANIFEST
            // active.
            Err(error) if error.is_final() => Err(error),
            _ => Ok(manifest),
        }
    }

    fn write_state(
        env: &Arc<dyn Env>,
        dir: &Path,
        number: u64,
        state: ManifestState,
    ) -> Result<Manifest, LsmError> {
        let file = env.create(&dir.join(manifest_name(number)))?;
        let frame = encode_frame(number, FRAMES_OFFSET, &state.as_edit().encode())?;
        let end = FRAMES_OFFSET + frame.len() as u64;
        // Write zeros to reserve slot B, so that a full disk cannot prevent a slot update after an
        // edit.
        let mut bytes = encode_slot(number, end);
        bytes.resize(FRAMES_OFFSET as usize, 0);
        bytes.extend_from_slice(&frame);
        file.write_at(&bytes, 0)?;
        file.sync_data().map_err(LsmError::from_sync)?;
        env.sync_dir(dir).map_err(LsmError::from_sync)?;
        Ok(Manifest {
            env: Arc::clone(env),
            dir: dir.to_owned(),
            file,
            number,
            end,
            state_bytes: frame.len() as u64,
            syncs: 1,
            state,
            is_current: false,
            is_clean: true,
            unneeded: Vec::new(),
        })
    }

    pub(crate) fn state(&self) -> &ManifestState {
        &self.state
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Returns whether a new MANIFEST would be less than half as long.
    pub(crate) fn is_mostly_edits(&self) -> bool {
        self.end >= 2 * self.state_bytes
    }

    /// Returns the length of the file, in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.end
    }

    /// Rolls back any remains of a failed edit, and makes it durable that CURRENT names this
    /// MANIFEST. Until this succeeds, no edit is appended and no file is removed.
    pub(crate) fn repair(&mut self) -> Result<(), LsmError> {
        if !self.is_current {
            self.env.sync_dir(&self.dir).map_err(LsmError::from_sync)?;
            self.is_current = true;
        }
        if !self.is_clean {
            self.file.set_len(self.end)?;
            self.write_slot()?;
            self.file.sync_data().map_err(LsmError::from_sync)?;
            self.is_clean = true;
        }
        Ok(())
    }

    /// Queues files for removal. A recovery may still need them until the MANIFEST is settled.
    pub(crate) fn queue_for_removal(&mut self, files: impl IntoIterator<Item = PathBuf>) {
        self.unneeded.extend(files);
    }

    /// Takes the queued files if the MANIFEST is settled, so that no recovery can need them.
    pub(crate) fn take_unneeded(&mut self) -> Vec<PathBuf> {
        if self.is_current && self.is_clean {
            std::mem::take(&mut self.unneeded)
        } else {
            Vec::new()
        }
    }

    /// Makes an edit durable. After a non-fatal error the state is unchanged, but the edit's files
    /// may be removed only through [`Manifest::queue_for_removal`].
    pub(crate) fn append(&mut self, edit: &VersionEdit) -> Result<(), LsmError> {
        self.repair()?;
        self.state.check(edit).map_err(|Malformed(reason)| {
            LsmError::corruption(self.file.path(), self.end, reason)
        })?;
        let frame = encode_frame(self.number, self.end, &edit.encode())?;
        let written = self.file.write_at(&frame, self.end).map_err(LsmError::from);
        let synced = written.and_then(|()| {
            if planted(Mutant::ManifestUnsynced) {
                Ok(())
            } else {
                self.file.sync_data().map_err(LsmError::from_sync)
            }
        });
        if let Err(error) = synced {
            self.is_clean = false;
            if !error.is_final() {
                // If this fails, it is retried before the next edit.
                let _ = self.repair();
            }
            return Err(error);
        }
        self.end += frame.len() as u64;
        self.state.apply(edit).expect("the edit was checked");
        self.syncs += 1;
        // The next sync makes the slot durable. A missing slot update can make damage in this file
        // look like a torn tail, so a failed update is retried before the next edit.
        self.is_clean = self.write_slot().is_ok();
        Ok(())
    }

    /// Writes the last synced length to the current slot.
    fn write_slot(&self) -> Result<(), LsmError> {
        let slot = SLOT_OFFSETS[((self.syncs - 1) % 2) as usize];
        let written = self
            .file
            .write_at(&encode_slot(self.number, self.end), slot);
        Ok(written?)
    }
}

/// The state recovered from a tree's directory.
#[derive(Debug)]
pub(crate) struct RecoveredManifest {
    pub(crate) state: ManifestState,
    /// The number of the MANIFEST it was read from.
    pub(crate) number: u64,
}

/// Reads the state of the tree in `dir`; `None` if there is no tree.
pub(crate) fn recover(
    env: &Arc<dyn Env>,
    dir: &Path,
) -> Result<Option<RecoveredManifest>, LsmError> {
    let path = dir.join(CURRENT);
    if !env.exists(&path)? {
        return check_current_not_lost(env, dir).map(|()| None);
    }
    let text = read_all(env, &path)?;
    let number = decode_current(&text)
        .map_err(|Malformed(reason)| LsmError::corruption(&path, 0, reason))?;
    let manifest = dir.join(manifest_name(number));
    let bytes = match read_all(env, &manifest) {
        Err(LsmError::Io { source }) if source.kind() == io::ErrorKind::NotFound => {
            return Err(LsmError::corruption(
                &manifest,
                0,
                "missing, though CURRENT names it",
            ));
        }
        other => other?,
    };
    let state = replay(&manifest, number, &bytes)?;
    Ok(Some(RecoveredManifest { state, number }))
}

/// Fails if a directory without CURRENT shows that CURRENT was lost. Only a first MANIFEST without
/// edits is allowed, which a crash during the tree's creation can leave.
fn check_current_not_lost(env: &Arc<dyn Env>, dir: &Path) -> Result<(), LsmError> {
    for entry in env.list_dir(dir)? {
        let lost = match manifest_number(&entry.name) {
            None => entry.name.ends_with(".sst"),
            Some(1) => {
                let path = dir.join(&entry.name);
                replay(&path, 1, &read_all(env, &path)?).is_ok_and(|state| state.last_sequence > 0)
            }
            Some(_) => true,
        };
        if lost {
            let reason = format!("missing, though there is {}", entry.name);
            return Err(LsmError::corruption(&dir.join(CURRENT), 0, reason));
        }
    }
    Ok(())
}

fn replay(path: &Path, number: u64, bytes: &[u8]) -> Result<ManifestState, LsmError> {
    let corrupt = |offset: u64, reason: &str| LsmError::corruption(path, offset, reason);
    let slots = SLOT_OFFSETS.map(|offset| decode_slot(bytes, number, offset));
    let mut synced = None;
    for slot in slots {
        match slot {
            Ok(end) => synced = synced.max(Some(end)),
            Err(SlotError::Newer(found)) => {
                return Err(LsmError::NewerFormat {
                    file: path.to_owned(),
                    found,
                    known: FORMAT_VERSION,
                });
            }
            Err(SlotError::Malformed) => {}
        }
    }
    let synced = synced.ok_or_else(|| corrupt(0, "neither slot of the synced length verifies"))?;
    let mut state = ManifestState::default();
    let mut offset = FRAMES_OFFSET;
    loop {
        let edit = match decode_frame(number, offset, bytes) {
            Ok(edit) => edit,
            Err(Malformed(reason)) if offset < synced => return Err(corrupt(offset, reason)),
            // A torn tail: the edit was never acted upon.
            Err(_) => return Ok(state),
        };
        let next = offset + frame_bytes(edit.len()) as u64;
        VersionEdit::decode(edit)
            .and_then(|edit| state.apply(&edit))
            .map_err(|Malformed(reason)| corrupt(offset, reason))?;
        offset = next;
    }
}

/// Writes a MANIFEST and CURRENT for `state` into a separate directory, for checkpoints.
pub(crate) fn write_fresh(
    env: &Arc<dyn Env>,
    dir: &Path,
    state: ManifestState,
) -> Result<(), LsmError> {
    Manifest::create(env, dir, 1, state)?.repair()
}

fn switch_current(env: &Arc<dyn Env>, dir: &Path, number: u64) -> Result<(), LsmError> {
    let tmp = dir.join(CURRENT_TMP);
    if env.exists(&tmp)? {
        env.remove_file(&tmp)?;
    }
    let file = env.create(&tmp)?;
    file.write_at(encode_current(number).as_bytes(), 0)?;
    file.sync_data().map_err(LsmError::from_sync)?;
    Ok(env.rename(&tmp, &dir.join(CURRENT))?)
}

fn encode_current(number: u64) -> String {
    let name = manifest_name(number);
    let checksum = crc32c_append(0, name.as_bytes());
    format!("{name} {checksum:08x}\n")
}

fn decode_current(bytes: &[u8]) -> Result<u64, Malformed> {
    let name = std::str::from_utf8(bytes)
        .ok()
        .and_then(|text| text.split(' ').next());
    let number = name.and_then(manifest_number);
    match number {
        Some(number) if encode_current(number).as_bytes() == bytes => Ok(number),
        _ => Err(Malformed("does not name a MANIFEST")),
    }
}

fn encode_slot(number: u64, end: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(SLOT_BYTES);
    out.extend_from_slice(&MAGIC.to_le_bytes());
    out.extend_from_slice(&number.to_le_bytes());
    out.extend_from_slice(&end.to_le_bytes());
    out.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
    let checksum = crc32c_append(0, &out);
    out.extend_from_slice(&checksum.to_le_bytes());
    out
}

enum SlotError {
    Malformed,
    Newer(u32),
}

impl From<Malformed> for SlotError {
    fn from(_: Malformed) -> SlotError {
        SlotError::Malformed
    }
}

fn decode_slot(bytes: &[u8], number: u64, offset: u64) -> Result<u64, SlotError> {
    let bytes = bytes.get(offset as usize..).unwrap_or(&[]);
    let mut reader = Reader::new(bytes);
    let magic = reader.u64()?;
    let named = reader.u64()?;
    let end = reader.u64()?;
    let version = reader.u32()?;
    let checksum = reader.u32()?;
    if magic != MAGIC || named != number || crc32c_append(0, &bytes[..28]) != checksum {
        return Err(SlotError::Malformed);
    }
    if version > FORMAT_VERSION {
        return Err(SlotError::Newer(version));
    }
    Ok(end)
}

fn frame_checksum(number: u64, offset: u64, edit: &[u8]) -> u32 {
    let crc = crc32c_append(0, &number.to_le_bytes());
    let crc = crc32c_append(crc, &offset.to_le_bytes());
    let crc = crc32c_append(crc, &(edit.len() as u64).to_le_bytes());
    crc32c_append(crc, edit)
}

fn encode_frame(number: u64, offset: u64, edit: &[u8]) -> Result<Vec<u8>, LsmError> {
    let len = u32::try_from(edit.len())
        .ok()
        .filter(|len| *len <= FRAME_BYTES_MAX)
        .ok_or_else(|| LsmError::invalid("a version edit larger than 1 GiB"))?;
    let mut out = Vec::with_capacity(frame_bytes(edit.len()));
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(&frame_checksum(number, offset, edit).to_le_bytes());
    out.extend_from_slice(edit);
    out.resize(frame_bytes(edit.len()), 0);
    Ok(out)
}

/// Returns the size of a frame, including its header and padding.
fn frame_bytes(edit: usize) -> usize {
    (edit + FRAME_HEADER_BYTES).next_multiple_of(FRAME_ALIGNMENT)
}

fn decode_frame(number: u64, offset: u64, bytes: &[u8]) -> Result<&[u8], Malformed> {
    let frame = usize::try_from(offset)
        .ok()
        .and_then(|offset| bytes.get(offset..))
        .ok_or(Malformed("ends too early"))?;
    let mut reader = Reader::new(frame);
    let len = reader.u32()?;
    let checksum = reader.u32()?;
    let edit = reader.take(len as usize)?;
    if frame_checksum(number, offset, edit) != checksum {
        return Err(Malformed("an edit's checksum does not match"));
    }
    Ok(edit)
}

fn read_all(env: &Arc<dyn Env>, path: &Path) -> Result<Vec<u8>, LsmError> {
    let file = env.open(path)?;
    let len = file.len()?;
    let len = usize::try_from(len)
        .ok()
        .filter(|len| *len <= 4 << 30)
        .ok_or_else(|| LsmError::corruption(path, len, "far too long"))?;
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}
