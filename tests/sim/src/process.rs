//! What the world can do to any process of the cluster, store or member of placement.

use bytes::Bytes;
use tinykv_env::CrashMode;
use tinykv_raft::LeaderPriority;
use tinykv_replica::{Event, Heartbeat, SnapshotSend, StoreId};

use super::envelope::Envelope;
use super::event::Context;
use super::host::{Computer, HostError, Work};

/// A store or a member of placement: something on top of a host.
pub(super) trait Process {
    fn host(&mut self) -> &mut dyn AnyHost;
    fn start(&mut self, context: &mut Context) -> Result<(), HostError>;
    fn work(&mut self, context: &mut Context, work: Work) -> Result<(), HostError>;
    /// What runs on the host is gone with the process.
    fn end(&mut self);
}

/// A [`Host`](super::host::Host), whatever it replicates.
pub(super) trait AnyHost {
    /// Counts starts and stops.
    fn life(&self) -> u64;
    fn is_running(&self) -> bool;
    fn computer(&mut self) -> &mut Computer;
    /// The process is gone, and of the disk stays what the mode says.
    fn crash(&mut self, mode: CrashMode);
    fn post(&mut self, context: &mut Context, event: Event);
    /// Whether it wants to lead, in this life and those to come.
    fn set_leader_priority(&mut self, context: &mut Context, leader_priority: LeaderPriority);
    /// Whether it leads any group.
    fn leads(&self) -> bool;
    /// Returns whether it takes its disk for stalled.
    fn is_stalled(&self) -> bool;
    /// A heartbeat of another store arrives.
    fn hear(&mut self, context: &mut Context, from: StoreId, heartbeat: Heartbeat);
    /// The connection to a process broke.
    fn on_unreachable(&mut self, context: &mut Context, gone: StoreId);
    /// Bytes of a peer arrive. While the log waits for space nothing comes in that makes it longer.
    fn deliver(&mut self, context: &mut Context, envelope: &Envelope);
    /// A snapshot has come over the network; whether it is here, whole and durably.
    fn receive_snapshot(
        &mut self,
        context: &mut Context,
        send: SnapshotSend,
        data: &[(Bytes, Bytes)],
    ) -> Result<bool, HostError>;
    /// Turns a bit over in the log's last segment but one, if what follows proves that it was
    /// durable. For a process that is about to be stopped.
    fn damage_log(&mut self, place: u64) -> bool;
}
