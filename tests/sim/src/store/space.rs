//! Adjusts a process's leader priority to its free disk space, as the maintenance of a real process
//! does.

use std::path::Path;
use std::time::Duration;

use tinykv_env::Env;
use tinykv_node::storage::leader_priority::ShortageDetector;
use tinykv_raft::LeaderPriority;
use tinykv_replica::{Event, StateMachine};

use super::super::event::Context;
use super::super::host::Host;

/// A disk with less free space than this counts as full.
const RESERVE_BYTES: u64 = 64 << 10;

/// Returns a shortage tracker with shorter delays than in production.
pub(crate) fn shortage() -> ShortageDetector {
    ShortageDetector::new(Duration::from_millis(100), Duration::from_millis(500))
}

impl<S: StateMachine> Host<S> {
    /// Checks the free disk space, and changes the leader priority if necessary.
    pub(crate) fn check_space(&mut self, context: &mut Context, shortage: &mut ShortageDetector) {
        let now = self.local_time(context);
        let Ok(available) = self.computer.env.available_space(Path::new("")) else {
            return;
        };
        self.check_reserve(now);
        let is_roomy = self
            .disk_state()
            .map_or(available >= RESERVE_BYTES, |it| !it.is_low);
        let has_space = is_roomy && !self.is_out_of_space();
        let Some(leader_priority) = shortage.update(has_space, now) else {
            return;
        };
        match leader_priority {
            LeaderPriority::Last => context.report.probe("reluctant_for_want_of_space"),
            // The priority may have been lowered for another reason.
            LeaderPriority::Normal if self.config.leader_priority != leader_priority => return,
            LeaderPriority::Normal => {}
        }
        self.post(context, Event::SetLeaderPriority(leader_priority));
    }
}
