//! Log maintenance: truncates the log, and requests the flushes that must precede truncation
//! (invariant 3).

use tinykv_raft::{EntryId, GroupId};
use tinykv_wal::{Batch, Record, Wal};

use crate::{Engine, EngineError};

/// The result of one round of log maintenance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Maintenance {
    /// Groups whose logs were truncated because they pinned the oldest segment of a log above its
    /// target size. Their replicas should be notified, since a follower that is further behind
    /// needs a snapshot. Groups whose entries were [spilled](Engine::spill) are left out.
    pub truncated: Vec<(GroupId, EntryId)>,
    /// The number of segments freed.
    pub recycled: u32,
    /// Groups whose log could not be read. Their peers must be replaced (D6).
    pub unreadable: Vec<GroupId>,
    /// Whether a flush was requested, so that more of the log can be truncated soon.
    pub asked_for_flush: bool,
    /// Whether reserving disk space for the log failed (D8).
    pub low_on_space: bool,
    /// The reason that work was postponed to the next call, unless it was a lack of space.
    pub postponed: Option<String>,
}

impl Engine {
    /// Runs one round of log maintenance. The log's owner should call it about every 100 ms, and
    /// whenever `append` returns `Full`.
    ///
    /// Recycles unused segments. If the log is above its target size, also truncates the groups
    /// that pin its oldest segment up to their flushed index, and requests a flush if that is not
    /// enough.
    pub fn maintain(&self, log: &mut Wal) -> Result<Maintenance, EngineError> {
        let found = log.maintain()?;
        let mut maintenance = Maintenance {
            recycled: found.recycled,
            unreadable: found.unreadable,
            low_on_space: found.low_on_space,
            postponed: found.postponed,
            ..Maintenance::default()
        };
        let reader = self.log_reader();
        let mut batch = Batch::default();
        let mut waiting = Vec::new();
        let kept = self.kept_logs(&found.pinned);
        for (group, wanted) in found.pinned {
            if kept.contains(&group) && log.has_room_to_spare() {
                continue;
            }
            let flushed = self.flushed(group);
            let mut index = flushed.min(wanted);
            // The log waits for the copies only while it has room.
            let spilled = self
                .spill()
                .request(group, index)
                .filter(|it| *it >= index || log.has_room_to_spare());
            match spilled {
                Some(spilled) => index = spilled.min(flushed),
                None => self.spill().retain(group, None),
            }
            let known = reader.truncated(group).zip(reader.term(group, index));
            match known {
                Some((truncated, term)) if index > truncated.index => {
                    let upto = EntryId { term, index };
                    batch.push(Record::Truncated { group, upto });
                    if spilled.is_none() {
                        maintenance.truncated.push((group, upto));
                    }
                }
                _ => {}
            }
            if flushed < wanted && self.applied(group) > flushed {
                waiting.push(group);
            }
        }
        if !batch.is_empty() {
            log.append(&batch)?;
            maintenance.recycled += log.maintain()?.recycled;
        }
        maintenance.asked_for_flush = self.request_flush(&waiting)?;
        Ok(maintenance)
    }
}
