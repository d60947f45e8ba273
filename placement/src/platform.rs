//! The environment of a placement member: clocks, its Raft peer, its data directory, and
//! connections to the other members.
//!
//! The process implements it with a node and gRPC (`node`), and the simulator with a simulated host
//! and events. The leader loop, the registration and the services read clocks, wait, write and send
//! only through it, so both run the same code. The returned futures need no runtime of their own.

mod node;

use std::sync::Arc;
use std::time::Duration;

use tinykv_env::Env;
use tinykv_node::regions::directory::{Directory, RegionView};
use tinykv_process::identity::StartHistory;
use tinykv_proto::pdpb::StateMark;
use tinykv_proto::placement::{
    GreetRequest, GreetResponse, JoinRequest, JoinResponse, RegisterRequest, RegisterResponse,
};
use tinykv_raft::{PeerId, Term};
use tinykv_replica::{AdminAction, BirthParams, Command, GroupStatus, Outcome, StoreId};
use tokio::sync::watch;
use tonic::Status;

use crate::machine::GROUP;
use crate::readiness::SupportedVersions;
use crate::state::Reply;

pub(crate) use node::NodePlatform;

/// The future of an asynchronous platform operation.
pub type PlatformFuture<'a, T> = futures::future::BoxFuture<'a, T>;

/// The environment of a placement member. See the module documentation.
pub trait Platform: Send + Sync {
    /// Returns the source of time and randomness.
    fn env(&self) -> &dyn Env;
    /// Returns the wall clock that placement's time follows.
    fn wall_clock(&self) -> Duration {
        self.env().wall_clock()
    }
    /// Sleeps for `time`, measured from the first poll.
    fn sleep(&self, time: Duration) -> PlatformFuture<'_, ()>;

    /// Returns the directory in which the group's peer is published.
    fn directory(&self) -> &Directory;
    /// Returns the local peer of the group.
    fn peer(&self) -> Option<Arc<RegionView>> {
        Some(self.directory().group(GROUP)?.view())
    }
    /// Sends the directory's queued questions to the other members.
    fn send_questions(&self);
    /// Confirms the peer's leadership through its shard, and waits until all committed entries are applied.
    fn read_index(&self, deadline: Duration) -> PlatformFuture<'_, Outcome<Reply>>;
    /// Subscribes to future changes of [`Platform::peer`].
    fn watch_peer(&self) -> watch::Receiver<()>;
    /// Requests the peer's status from its shard.
    fn status(&self) -> PlatformFuture<'_, Option<GroupStatus>>;
    /// Creates the peer of a founding member.
    fn create(&self, birth: BirthParams);
    /// Proposes a command and waits until it is applied locally. If `term` is given, the command is
    /// proposed only in that term.
    fn propose(
        &self,
        command: Command,
        term: Option<Term>,
        deadline: Duration,
    ) -> PlatformFuture<'_, Outcome<Reply>>;
    /// Changes the membership, or transfers leadership.
    fn propose_admin(
        &self,
        action: AdminAction,
        deadline: Duration,
    ) -> PlatformFuture<'_, Outcome<Reply>>;

    /// Returns the process starts recorded in the data directory, ending with the current one.
    fn starts(&self) -> StartHistory;
    /// Records in the data directory that the leader has registered this start.
    fn confirm_start(&self) -> PlatformFuture<'_, ()>;
    /// Returns the cluster versions that this member supports. If `wanted` is nonzero and
    /// supported, first marks the data directory so that it rejects programs without that version.
    fn prepare_for(&self, wanted: u32) -> PlatformFuture<'_, SupportedVersions>;

    /// Asks a store for the newest state that it knows. The future may never resolve.
    fn store_mark(
        &self,
        cluster: u64,
        store: StoreId,
        address: &str,
    ) -> PlatformFuture<'static, Result<StateMark, Status>>;

    /// Calls `Greet` on the member at `url`. The future may never resolve.
    fn greet(
        &self,
        member: PeerId,
        url: &str,
        request: GreetRequest,
    ) -> PlatformFuture<'static, Result<GreetResponse, Status>>;
    /// Calls `Join` on the member at `url`. The future may never resolve.
    fn join(
        &self,
        member: PeerId,
        url: &str,
        request: JoinRequest,
    ) -> PlatformFuture<'static, Result<JoinResponse, Status>>;
    /// Calls `Register` on the member at `url`. The future may never resolve.
    fn register(
        &self,
        member: PeerId,
        url: &str,
        request: RegisterRequest,
    ) -> PlatformFuture<'static, Result<RegisterResponse, Status>>;
}
