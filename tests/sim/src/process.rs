//! The simulator's interface to any process of the cluster, whether store or placement member.

use bytes::Bytes;
use tinykv_env::CrashMode;
use tinykv_raft::LeaderPriority;
use tinykv_replica::{Event, Heartbeat, SnapshotSend, StoreId};

use super::envelope::Envelope;
use super::event::Context;
use super::host::{Computer, Frame, HostError, Work};

/// A store or placement member that runs on a host.
pub(super) trait Process {
    fn host(&mut self) -> &mut dyn AnyHost;
    fn start(&mut self, context: &mut Context) -> Result<(), HostError>;
    fn work(&mut self, context: &mut Context, work: Work) -> Result<(), HostError>;
    /// Drops the state of the code that runs on the host, because the process has stopped.
    fn end(&mut self);
}

/// A [`Host`](super::host::Host) with any state machine.
pub(super) trait AnyHost {
    /// Returns the number of the current lifetime, which counts starts and stops.
    fn life(&self) -> u64;
    fn is_running(&self) -> bool;
    fn computer(&mut self) -> &mut Computer;
    /// Kills the process. `mode` determines which data the disk keeps.
    fn crash(&mut self, mode: CrashMode);
    fn post(&mut self, context: &mut Context, event: Event);
    /// Sets the leader priority, which persists across restarts.
    fn set_leader_priority(&mut self, context: &mut Context, leader_priority: LeaderPriority);
    /// Returns whether the process leads any group.
    fn leads(&self) -> bool;
    /// Returns whether the process considers its disk stalled.
    fn is_stalled(&self) -> bool;
    /// Handles a heartbeat from another store.
    fn on_heartbeat(&mut self, context: &mut Context, from: StoreId, heartbeat: Heartbeat);
    /// Handles a broken connection to another process.
    fn on_unreachable(&mut self, context: &mut Context, gone: StoreId);
    /// Delivers an envelope from a peer. Messages with entries are dropped while the log is waiting
    /// for space.
    fn deliver(&mut self, context: &mut Context, envelope: &Envelope);
    /// Stores a received snapshot, and returns whether it is complete and durable.
    fn receive_snapshot(
        &mut self,
        context: &mut Context,
        send: SnapshotSend,
        data: &[(Bytes, Bytes)],
    ) -> Result<bool, HostError>;
    /// Returns the last frame that the running process has synced.
    fn last_synced_frame(&self) -> Option<Frame>;
    /// Flips a bit in the log's second-to-last segment, if later frames prove that the segment was
    /// durable. The caller must stop the process afterwards.
    fn damage_log(&mut self, place: u64) -> bool;
}
