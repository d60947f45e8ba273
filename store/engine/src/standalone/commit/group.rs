//! The write path: a write commits alone, or in a group led by one of its writers.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_lsm::{OriginId, WriteBatch};
use tinykv_raft::{Entry, EntryId, Payload};
use tinykv_sync::{Mutex, MutexGuard};
use tinykv_wal::{Batch, Record, WalError};

use super::{Leadership, Log, Queue, Ticket};
use crate::EngineError;
use crate::standalone::{Durability, Inner, LOCAL, TERM, command};

impl Inner {
    /// Commits one caller's write, queueing it if necessary, and returns the result.
    pub(in crate::standalone) fn write(
        &self,
        batch: WriteBatch,
        durability: Durability,
    ) -> Result<(), EngineError> {
        self.admit(batch.bytes())?;
        let command = command::encode(&batch);
        if command.len() > self.committer.command_bytes_max {
            return Err(EngineError::BatchTooLarge {
                bytes: command.len() as u64,
                bytes_max: self.committer.command_bytes_max as u64,
            });
        }
        let bytes = command.len() as u64;
        let mut queue = self.committer.queue.lock();
        queue.accepting()?;
        if queue.may_lead() && queue.waiting.is_empty() {
            self.committer
                .lead_now(queue, |log| self.commit(log, [command], batch, durability))?;
            self.after_write(bytes);
            return Ok(());
        }
        let ticket = Arc::new(Ticket {
            bytes,
            command,
            batch: Mutex::new(batch),
            durability,
            outcome: Mutex::new(None),
        });
        queue.waiting.push_back(ticket.clone());
        let outcome = loop {
            if let Some(outcome) = ticket.outcome.lock().take() {
                break outcome;
            }
            match queue.may_lead() {
                true => queue = self.lead_group(queue),
                false => self.committer.changed.wait(&mut queue),
            }
        };
        if durability == Durability::Synced {
            queue.leaving -= 1;
            if queue.leaving == 0 {
                self.committer.changed.notify_all();
            }
        }
        drop(queue);
        outcome?;
        self.after_write(ticket.bytes);
        Ok(())
    }

    /// Commits the oldest group as its leader.
    fn lead_group<'a>(&'a self, mut queue: MutexGuard<'a, Queue>) -> MutexGuard<'a, Queue> {
        let mut group: Vec<Arc<Ticket>> = Vec::new();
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
        queue.leaving += synced;
        let durability = if synced > 0 {
            Durability::Synced
        } else {
            Durability::Buffered
        };
        let accepting = queue.accepting();
        let leadership = Leadership::take(&self.committer, queue);
        let mut all = WriteBatch::new();
        for ticket in &group {
            all.append(std::mem::take(&mut *ticket.batch.lock()));
        }
        let commands = group.iter().map(|it| it.command.clone());
        let result = accepting
            .and_then(|()| self.commit(&mut self.committer.log.lock(), commands, all, durability));
        for ticket in group {
            *ticket.outcome.lock() = Some(result.clone());
        }
        if let Err(error) = &result {
            self.committer.queue.lock().note(error);
        }
        drop(leadership);
        self.committer.queue.lock()
    }

    /// Appends the commands to the log, syncs if required, and applies the batch to the tree.
    fn commit(
        &self,
        log: &mut Log,
        commands: impl IntoIterator<Item = Bytes>,
        mut all: WriteBatch,
        durability: Durability,
    ) -> Result<(), EngineError> {
        let mut last = log.last;
        let entry = |command| {
            last = last.next();
            Entry {
                id: EntryId {
                    term: TERM,
                    index: last,
                },
                payload: Payload::Command(command),
            }
        };
        let entries: Vec<Entry> = commands.into_iter().map(entry).collect();
        let batch = Batch::from(vec![Record::Entries {
            group: LOCAL,
            entries,
        }]);
        match log.wal.append(&batch) {
            Err(WalError::Full { .. }) => {
                self.make_room(log)?;
                log.wal.append(&batch)?;
            }
            other => {
                other?;
            }
        }
        if durability == Durability::Synced
            && let Err(error) = log.wal.sync()
        {
            log.void_entries();
            return Err(error.into());
        }
        log.last = last;

        all.applied(OriginId(LOCAL.0), last.0);
        // Bypass `Engine::write`, because buffered writes are applied before they are durable. The
        // log is synced before they are flushed (`run_job`).
        match self.engine.lsm().write(&all) {
            Ok(_) => Ok(()),
            Err(error) => Err(EngineError::Diverged(error)),
        }
    }
}
