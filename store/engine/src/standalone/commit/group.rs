//! The write path: a write commits alone, or in a group led by one of its writers.

use std::sync::Arc;

use tinykv_lsm::{OriginId, WriteBatch};
use tinykv_raft::{Entry, EntryId, LogIndex, Payload};
use tinykv_sync::{Mutex, MutexGuard};
use tinykv_wal::{Batch, Position, Record, Wal, WalError};

use super::{Leadership, Log, PendingWrite, Queue};
use crate::EngineError;
use crate::standalone::{Durability, Inner, LOCAL_GROUP, TERM, Write, command};

/// Maximum number of operations for which [`Log::apply_batch`] keeps its allocation.
const OPERATIONS_KEPT_MAX: usize = 4096;

impl Inner {
    /// Commits one caller's write, queueing it if necessary, and returns the result.
    pub(in crate::standalone) fn write(
        &self,
        write: Write,
        durability: Durability,
    ) -> Result<(), EngineError> {
        write.validate(self.options.batch_bytes_max)?;
        self.admit(write.bytes())?;
        let len = command::encoded_len(write.operations());
        if len > self.committer.command_bytes_max {
            return Err(EngineError::BatchTooLarge {
                bytes: len as u64,
                bytes_max: self.committer.command_bytes_max as u64,
            });
        }
        let queue = self.committer.queue.lock();
        queue.check_writable()?;
        if queue.may_lead() && queue.waiting.is_empty() {
            let commit = |log: &mut Log| self.commit_uncontended(log, write, len, durability);
            self.committer.run_as_leader(queue, commit)?;
        } else {
            drop(queue);
            self.commit_queued(write, durability)?;
        }
        self.after_write(len as u64);
        Ok(())
    }

    /// Commits a write that meets no other. Its command is `len` bytes long.
    fn commit_uncontended(
        &self,
        log: &mut Log,
        write: Write,
        len: usize,
        durability: Durability,
    ) -> Result<(), EngineError> {
        let index = log.last.next();
        let id = EntryId { term: TERM, index };
        let encode = |out: &mut Vec<u8>| command::encode_into(out, write.operations());
        let append = |wal: &mut Wal| wal.append_command(LOCAL_GROUP, id, len, &encode);
        self.append(log, index, append, durability)?;
        write.add_to(&mut log.apply_batch);
        self.apply(log)
    }

    /// Queues a write, and waits until this thread or another has committed its group.
    fn commit_queued(&self, write: Write, durability: Durability) -> Result<(), EngineError> {
        // Encode here, so that the writers of a group share that work.
        let command = command::encode(write.operations());
        let ticket = Arc::new(PendingWrite {
            bytes: command.len() as u64,
            command,
            write: Mutex::new(Some(write)),
            durability,
            outcome: Mutex::new(None),
        });
        let mut queue = self.committer.queue.lock();
        queue.check_writable()?;
        queue.waiting.push_back(ticket.clone());
        let outcome = loop {
            if let Some(outcome) = ticket.outcome.lock().take() {
                break outcome;
            }
            if queue.may_lead() {
                queue = self.lead_group(queue);
            } else {
                self.committer.changed.wait(&mut queue)
            }
        };
        if durability == Durability::Synced {
            queue.unwoken_writers -= 1;
            if queue.unwoken_writers == 0 {
                self.committer.changed.notify_all();
            }
        }
        outcome
    }

    /// Commits the oldest group as its leader.
    fn lead_group<'a>(&'a self, mut queue: MutexGuard<'a, Queue>) -> MutexGuard<'a, Queue> {
        let mut group: Vec<Arc<PendingWrite>> = Vec::new();
        let mut bytes = 0;
        while let Some(next) = queue.waiting.front() {
            bytes += next.bytes;
            if bytes > self.committer.group_bytes_max && !group.is_empty() {
                break;
            }
            group.extend(queue.waiting.pop_front());
        }
        let synced = group
            .iter()
            .filter(|it| it.durability == Durability::Synced)
            .count();
        queue.unwoken_writers += synced;
        let durability = if synced > 0 {
            Durability::Synced
        } else {
            Durability::Buffered
        };
        let accepting = queue.check_writable();
        let leadership = Leadership::take(&self.committer, queue);
        let result = accepting
            .and_then(|()| self.commit_group(&mut self.committer.log.lock(), &group, durability));
        for ticket in group {
            *ticket.outcome.lock() = Some(result.clone());
        }
        if let Err(error) = &result {
            self.committer.queue.lock().record_if_fatal(error);
        }
        drop(leadership);
        self.committer.queue.lock()
    }

    /// Commits the writes of a group as one record, with an entry for each.
    fn commit_group(
        &self,
        log: &mut Log,
        group: &[Arc<PendingWrite>],
        durability: Durability,
    ) -> Result<(), EngineError> {
        let mut last = log.last;
        let entry = |ticket: &Arc<PendingWrite>| {
            last = last.next();
            Entry {
                id: EntryId {
                    term: TERM,
                    index: last,
                },
                payload: Payload::Command(ticket.command.clone()),
            }
        };
        let batch = Batch::from(vec![Record::Entries {
            group: LOCAL_GROUP,
            entries: group.iter().map(entry).collect(),
        }]);
        self.append(log, last, |wal| wal.append(&batch), durability)?;
        for ticket in group {
            let write = ticket.write.lock().take();
            let write = write.expect("a ticket is in one group");
            write.add_to(&mut log.apply_batch);
        }
        self.apply(log)
    }

    /// Calls `append` to add the entries up to `last` to the log, and syncs if required.
    fn append(
        &self,
        log: &mut Log,
        last: LogIndex,
        append: impl Fn(&mut Wal) -> Result<Position, WalError>,
        durability: Durability,
    ) -> Result<(), EngineError> {
        match append(&mut log.wal) {
            Err(WalError::Full { .. }) => {
                self.make_room(log)?;
                append(&mut log.wal)?;
            }
            other => {
                other?;
            }
        }
        if durability == Durability::Synced
            && let Err(error) = log.wal.sync()
        {
            log.replace_with_noop();
            return Err(error.into());
        }
        log.last = last;
        Ok(())
    }

    /// Applies the operations of the entries that were just appended to the tree.
    fn apply(&self, log: &mut Log) -> Result<(), EngineError> {
        log.apply_batch.applied(OriginId(LOCAL_GROUP.0), log.last.0);
        // Bypass `Engine::write`, because buffered writes are applied before they are durable. The
        // log is synced before they are flushed (`run_job`).
        let written = self.engine.lsm().write(&log.apply_batch);
        if log.apply_batch.len() > OPERATIONS_KEPT_MAX {
            log.apply_batch = WriteBatch::new();
        } else {
            log.apply_batch.clear()
        }
        written.map(|_| ()).map_err(EngineError::Diverged)
    }
}
