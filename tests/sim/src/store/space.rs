//! A process leads by the space on its disk, as the maintenance of a real one has it.

use std::path::Path;
use std::time::Duration;

use tinykv_env::Env;
use tinykv_node::storage::leader_priority::Shortage;
use tinykv_raft::LeaderPriority;
use tinykv_replica::{Event, StateMachine};

use super::super::event::Context;
use super::super::host::Host;

/// With less than this a disk counts as full.
const RESERVE_BYTES: u64 = 64 << 10;

/// A shortage as everything is here: shorter.
pub(crate) fn shortage() -> Shortage {
    Shortage::new(Duration::from_millis(100), Duration::from_millis(500))
}

impl<S: StateMachine> Host<S> {
    /// Looks at the disk, and changes the leader_priority to lead where that follows.
    pub(crate) fn follow_space(&mut self, context: &mut Context, shortage: &mut Shortage) {
        let now = self.local(context);
        let Ok(available) = self.computer.env.available_space(Path::new("")) else {
            return;
        };
        let is_roomy = available >= RESERVE_BYTES;
        let has_space = is_roomy && !self.is_out_of_space();
        let Some(leader_priority) = shortage.look(has_space, now) else {
            return;
        };
        match leader_priority {
            LeaderPriority::Last => context.report.probe("reluctant_for_want_of_space"),
            // It may be reluctant for another reason.
            LeaderPriority::Normal if self.config.leader_priority != leader_priority => return,
            LeaderPriority::Normal => {}
        }
        self.post(context, Event::SetLeaderPriority(leader_priority));
    }
}
