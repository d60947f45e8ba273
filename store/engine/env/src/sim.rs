//! A simulated machine: an in-memory disk that loses unsynced data, a clock that only the simulator
//! advances, and seeded random numbers.
//!
//! # Usage in tests
//!
//! Run a trace once and read [`SimEnv::io_count`]. Then rerun it for every `n` up to that count
//! with [`SimEnv::crash_at`]`(n)`, which fails the `n`-th I/O operation and all later ones.
//! [`SimEnv::crash`] then reduces the volatile state to the disk's contents after a power loss,
//! according to a [`CrashMode`]. It also invalidates all open files and restarts the machine.
//! [`SimEnv::duplicate`] copies the machine, so that one run can be crashed in all modes.
//!
//! The operation at the crash point may or may not reach the disk. A write reaches the volatile
//! cache, and the mode decides whether it survives. A sync has no effect.

mod disk;
mod fault;
mod pages;

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::{Call, DirEntry, DirLock, Env, File, FileHandle, Prng, failed_call};

use disk::{Disk, Inode, error};
use fault::Faults;

pub use fault::{Fault, SystemError};

/// One in this many calls of [`File::try_read_exact_at`] would have to wait for the disk.
const UNCACHED_ONE_IN: u64 = 3;

/// The effect of a crash on unsynced data and directory entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashMode {
    /// Only the process crashes. Nothing is lost, but unsynced data can still be lost in a later
    /// crash.
    KeepAll,
    /// A simple power loss: everything unsynced is lost.
    DropUnsynced,
    /// A random subset of the unsynced pages survives, and so does a prefix of the directory
    /// changes.
    KeepRandomPages,
    /// Like `KeepRandomPages`, but per sector, so a page may be partly old and partly new.
    TearSectors,
    /// Like `TearSectors`, but sectors that were being written may also contain garbage.
    CorruptSectors,
    /// All file data survives, but all unsynced directory entries are lost.
    LoseDirectoryEntries,
}

impl CrashMode {
    /// Every mode, for tests that enumerate them.
    pub const ALL: [CrashMode; 6] = [
        CrashMode::KeepAll,
        CrashMode::DropUnsynced,
        CrashMode::KeepRandomPages,
        CrashMode::TearSectors,
        CrashMode::CorruptSectors,
        CrashMode::LoseDirectoryEntries,
    ];
}

/// A simulated machine. Clones refer to the same machine.
#[derive(Clone, Debug)]
pub struct SimEnv {
    machine: Arc<Mutex<Machine>>,
}

#[derive(Clone, Debug)]
struct Machine {
    disk: Disk,
    random: Prng,
    /// Decides which reads miss the page cache. It is separate, so that those reads do not change
    /// the machine's other random choices.
    page_cache: Prng,
    now: Duration,
    wall_clock: Duration,
    /// The number of I/O operations so far that could change the disk.
    io_count: u64,
    /// The number of the I/O operation at which the machine stops.
    crash_at: Option<u64>,
    crashed: bool,
    /// The number of `sync_data` and `sync_dir` calls so far, including failed ones.
    sync_count: u64,
    /// The number of the sync that fails with an I/O error.
    fail_sync_at: Option<u64>,
    /// Starting at this sync number, the first sync of a file that may hold acknowledged data
    /// fails.
    break_promise_from: Option<u64>,
    /// Whether that sync has failed.
    has_broken_promise: bool,
    /// The injected faults.
    faults: Faults,
    /// The number of restarts. Files opened before the last restart are unusable.
    boot: u64,
    /// The directories locked since the last restart.
    locked: Vec<PathBuf>,
}

impl SimEnv {
    /// Creates a machine with an empty disk. The seed determines all its random behaviour.
    pub fn new(seed: u64) -> SimEnv {
        SimEnv {
            machine: Arc::new(Mutex::new(Machine {
                disk: Disk::default(),
                random: Prng::new(seed),
                page_cache: Prng::new(seed).fork(),
                now: Duration::ZERO,
                wall_clock: Duration::from_secs(1_700_000_000),
                io_count: 0,
                crash_at: None,
                crashed: false,
                sync_count: 0,
                fail_sync_at: None,
                break_promise_from: None,
                has_broken_promise: false,
                faults: Faults::new(seed),
                boot: 0,
                locked: Vec::new(),
            })),
        }
    }

    /// Returns the machine as a shared trait object.
    pub fn shared(&self) -> Arc<dyn Env> {
        Arc::new(self.clone())
    }

    /// Returns an independent copy of the machine. Open files still refer to the original.
    pub fn duplicate(&self) -> SimEnv {
        let mut machine = self.machine.lock().clone();
        machine.locked.clear();
        SimEnv {
            machine: Arc::new(Mutex::new(machine)),
        }
    }

    /// Returns the number of I/O operations so far that could change the disk.
    pub fn io_count(&self) -> u64 {
        self.machine.lock().io_count
    }

    /// Stops the machine at the `n`-th I/O operation since its creation, as counted by
    /// [`Self::io_count`].
    pub fn crash_at(&self, n: u64) {
        self.machine.lock().crash_at = Some(n);
    }

    /// Returns whether the crash point was reached. If so, all I/O fails until [`Self::crash`].
    pub fn is_stopped(&self) -> bool {
        self.machine.lock().crashed
    }

    /// Crashes and restarts the machine, keeping the disk contents that `mode` preserves. The
    /// clocks are unaffected, locks are released, and previously opened files fail permanently.
    pub fn crash(&self, mode: CrashMode) {
        let mut machine = self.machine.lock();
        let mut random = machine.random.fork();
        machine.disk.crash(mode, &mut random);
        machine.crashed = false;
        machine.crash_at = None;
        machine.fail_sync_at = None;
        machine.break_promise_from = None;
        machine.has_broken_promise = false;
        machine.boot += 1;
        machine.locked.clear();
    }

    /// Returns the number of file and directory syncs so far.
    pub fn sync_count(&self) -> u64 {
        self.machine.lock().sync_count
    }

    /// Makes the `n`-th sync, as counted by [`Self::sync_count`], fail with an I/O error. The data
    /// it covered is lost even if later syncs succeed.
    pub fn fail_sync_at(&self, n: u64) {
        self.machine.lock().fail_sync_at = Some(n);
    }

    /// Like [`Self::fail_sync_at`], but skips files that cannot hold acknowledged data: those never
    /// synced before, and those that contain only zeros. From the `n`-th sync onwards, the first
    /// sync of any other file fails, which must stop the process.
    pub fn break_promise_from(&self, n: u64) {
        let mut machine = self.machine.lock();
        machine.break_promise_from = Some(n);
        machine.has_broken_promise = false;
    }

    /// Returns whether the sync selected by `break_promise_from` has failed since the last restart.
    pub fn has_broken_promise(&self) -> bool {
        self.machine.lock().has_broken_promise
    }

    /// Sets the capacity for file contents in bytes, or removes the limit with `None`. Writes
    /// beyond it fail with `StorageFull`.
    pub fn set_capacity(&self, capacity: Option<u64>) {
        self.machine.lock().disk.capacity = capacity;
    }

    /// Injects a fault, which stays active across crashes.
    pub fn inject(&self, fault: Fault) {
        self.machine.lock().faults.injected.push(fault);
    }

    /// Removes all injected faults, and returns them with their current state so that they can be
    /// injected again.
    pub fn clear_faults(&self) -> Vec<Fault> {
        std::mem::take(&mut self.machine.lock().faults.injected)
    }

    /// Returns the number of calls of these kinds so far, including failed ones.
    pub fn calls(&self, calls: &[Call]) -> u64 {
        self.machine.lock().faults.count(calls)
    }

    /// Advances the monotonic clock and the wall clock.
    pub fn advance(&self, by: Duration) {
        let mut machine = self.machine.lock();
        machine.now += by;
        machine.wall_clock += by;
    }

    /// Sets the wall clock, possibly to an earlier time.
    pub fn set_wall_clock(&self, to: Duration) {
        self.machine.lock().wall_clock = to;
    }

    /// Simulates silent corruption by inverting the bits of `mask` in one byte of a file.
    ///
    /// # Errors
    /// Returns `NotFound` if the file does not exist.
    pub fn flip(&self, path: &Path, offset: u64, mask: u8) -> io::Result<()> {
        let mut machine = self.machine.lock();
        let inode = machine.disk.find_file(path)?;
        machine.disk.file_mut(inode, path)?.flip_bits(offset, mask);
        Ok(())
    }

    fn read<T>(
        &self,
        call: Call,
        path: &Path,
        f: impl FnOnce(&Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut machine = self.machine.lock();
        machine.begin_call(call, path)?;
        f(&machine.disk)
    }

    fn change<T>(
        &self,
        call: Call,
        path: &Path,
        f: impl FnOnce(&mut Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        self.machine.lock().change(call, path, f)
    }
}

impl Machine {
    fn check(&self, call: Call, path: &Path) -> io::Result<()> {
        if self.crashed {
            let error = io::Error::other("the simulated machine has crashed");
            return Err(failed_call(call, path, &error));
        }
        Ok(())
    }

    /// Starts a call, failing it if the machine has stopped or a fault matches.
    fn begin_call(&mut self, call: Call, path: &Path) -> io::Result<()> {
        self.check(call, path)?;
        match self.faults.on_call(call) {
            None => Ok(()),
            Some(error) => Err(system_error(call, path, error)),
        }
    }

    fn change<T>(
        &mut self,
        call: Call,
        path: &Path,
        f: impl FnOnce(&mut Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        self.begin_call(call, path)?;
        self.perform_io(call, path, f)
    }

    /// Counts and performs an I/O operation. At the crash point it still reaches the volatile
    /// cache, but returns an error.
    fn perform_io<T>(
        &mut self,
        call: Call,
        path: &Path,
        f: impl FnOnce(&mut Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        self.io_count += 1;
        let result = f(&mut self.disk);
        self.stop_at_crash_point();
        self.check(call, path)?;
        result
    }

    /// Counts and performs a sync. At the crash point it has no effect.
    fn sync(
        &mut self,
        call: Call,
        path: &Path,
        file: Option<Inode>,
        sync: impl FnOnce(&mut Disk) -> io::Result<()>,
        fail: impl FnOnce(&mut Disk) -> io::Result<()>,
    ) -> io::Result<()> {
        self.check(call, path)?;
        self.io_count += 1;
        self.sync_count += 1;
        self.stop_at_crash_point();
        self.check(call, path)?;
        let injected = self.faults.on_call(call);
        let mut armed = self.fail_sync_at == Some(self.sync_count);
        if injected.is_none()
            && self
                .break_promise_from
                .is_some_and(|n| self.sync_count >= n)
            && file.is_some_and(|file| self.disk.may_hold_acked_data(file))
        {
            self.break_promise_from = None;
            self.has_broken_promise = true;
            armed = true;
        }
        if let Some(error) = injected.or(armed.then_some(SystemError::Io)) {
            fail(&mut self.disk)?;
            return Err(system_error(call, path, error));
        }
        sync(&mut self.disk)
    }

    fn stop_at_crash_point(&mut self) {
        if self.crash_at.is_some_and(|n| self.io_count >= n) {
            self.crashed = true;
        }
    }
}

fn system_error(call: Call, path: &Path, error: SystemError) -> io::Error {
    failed_call(call, path, &io::Error::from(error.errno()))
}

impl Env for SimEnv {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.change(Call::CreateDir, path, |disk| disk.create_dir_all(path))
    }

    fn create(&self, path: &Path) -> io::Result<FileHandle> {
        let mut machine = self.machine.lock();
        let inode = machine.change(Call::Create, path, |disk| disk.create(path))?;
        Ok(self.handle(&mut machine, inode, path))
    }

    fn open(&self, path: &Path) -> io::Result<FileHandle> {
        let mut machine = self.machine.lock();
        machine.begin_call(Call::Open, path)?;
        let inode = machine.disk.find_file(path)?;
        Ok(self.handle(&mut machine, inode, path))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.change(Call::Remove, path, |disk| disk.remove(path, false))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(Call::Rename, from, |disk| disk.rename(from, to))
    }

    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        self.change(Call::Link, link, |disk| disk.hard_link(original, link))
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.read(Call::List, path, |disk| disk.list(path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.read(Call::Stat, path, |disk| match disk.find(path) {
            Ok(_) => Ok(true),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(e) => Err(e),
        })
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.change(Call::Remove, path, |disk| disk.remove(path, true))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut machine = self.machine.lock();
        machine.begin_call(Call::OpenDir, path)?;
        // Directory entries are metadata, so they stay pending after an error.
        machine.sync(
            Call::SyncDir,
            path,
            None,
            |disk| disk.sync_dir(path),
            |_| Ok(()),
        )
    }

    fn lock_dir(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let mut machine = self.machine.lock();
        machine.begin_call(Call::Lock, path)?;
        machine.disk.find(path)?;
        if machine.locked.iter().any(|locked| locked == path) {
            return Err(error(io::ErrorKind::WouldBlock, path, "in use"));
        }
        machine.locked.push(path.to_owned());
        let life = machine.boot;
        Ok(Box::new(SimDirLock {
            env: self.clone(),
            boot: life,
            path: path.to_owned(),
        }))
    }

    fn available_space(&self, path: &Path) -> io::Result<u64> {
        self.read(Call::Stat, path, |disk| Ok(disk.available()))
    }

    fn now(&self) -> Duration {
        self.machine.lock().now
    }

    fn wall_clock(&self) -> Duration {
        self.machine.lock().wall_clock
    }

    fn random_u64(&self) -> u64 {
        self.machine.lock().random.next_u64()
    }
}

impl SimEnv {
    fn handle(&self, machine: &mut Machine, inode: Inode, path: &Path) -> FileHandle {
        Arc::new(SimFile {
            env: self.clone(),
            boot: machine.boot,
            inode,
            path: path.to_owned(),
            _token: machine.disk.keep_open(inode),
        })
    }
}

#[derive(Debug)]
struct SimFile {
    env: SimEnv,
    boot: u64,
    inode: Inode,
    path: PathBuf,
    _token: Arc<()>,
}

impl SimFile {
    fn machine(&self, call: Call) -> io::Result<parking_lot::MutexGuard<'_, Machine>> {
        let machine = self.env.machine.lock();
        if machine.boot != self.boot {
            let error = io::Error::other("was opened before a crash");
            return Err(failed_call(call, &self.path, &error));
        }
        machine.check(call, &self.path)?;
        Ok(machine)
    }

    fn write(&self, disk: &mut Disk, buf: &[u8], offset: u64) -> io::Result<()> {
        let growth = disk
            .file(self.inode, &self.path)?
            .growth_bytes(offset, buf.len());
        if growth > 0 && growth > disk.available() {
            return Err(system_error(Call::Write, &self.path, SystemError::DiskFull));
        }
        disk.file_mut(self.inode, &self.path)?.write(buf, offset);
        Ok(())
    }
}

impl File for SimFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut machine = self.machine(Call::Read)?;
        machine.begin_call(Call::Read, &self.path)?;
        Ok(machine.disk.file(self.inode, &self.path)?.read(buf, offset))
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        if self.read_at(buf, offset)? < buf.len() {
            return Err(error(
                io::ErrorKind::UnexpectedEof,
                &self.path,
                "unexpected end of file",
            ));
        }
        Ok(())
    }

    fn try_read_exact_at(&self, buf: &mut [u8], offset: u64) -> bool {
        let would_block = self.env.machine.lock().page_cache.chance(UNCACHED_ONE_IN);
        !would_block && self.read_exact_at(buf, offset).is_ok()
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.write_padded_at(buf, buf.len(), offset)
    }

    fn write_padded_at(&self, buf: &[u8], len: usize, offset: u64) -> io::Result<()> {
        let mut machine = self.machine(Call::Write)?;
        if let Err(error) = machine.begin_call(Call::Write, &self.path) {
            // A failed write may still write a prefix, if there is space for it.
            let part = machine.faults.partial_write_len(len);
            self.write(&mut machine.disk, &buf[..part], offset).ok();
            return Err(error);
        }
        machine.perform_io(Call::Write, &self.path, |disk| {
            self.write(disk, buf, offset)
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.machine(Call::Sync)?.sync(
            Call::Sync,
            &self.path,
            Some(self.inode),
            |disk| {
                disk.file_mut(self.inode, &self.path)
                    .map(|file| file.sync())
            },
            |disk| {
                disk.file_mut(self.inode, &self.path)
                    .map(|file| file.fail_sync())
            },
        )
    }

    fn len(&self) -> io::Result<u64> {
        let mut machine = self.machine(Call::Stat)?;
        machine.begin_call(Call::Stat, &self.path)?;
        Ok(machine.disk.file(self.inode, &self.path)?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.machine(Call::SetLen)?
            .change(Call::SetLen, &self.path, |disk| {
                disk.file_mut(self.inode, &self.path)?.set_len(len);
                Ok(())
            })
    }
}

#[derive(Debug)]
struct SimDirLock {
    env: SimEnv,
    boot: u64,
    path: PathBuf,
}

impl DirLock for SimDirLock {}

impl Drop for SimDirLock {
    fn drop(&mut self) {
        let mut machine = self.env.machine.lock();
        if machine.boot == self.boot {
            machine.locked.retain(|locked| *locked != self.path);
        }
    }
}
