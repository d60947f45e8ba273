//! What travels between placement and everybody: the messages of its services, which both ends make
//! and read by the production conversions.
//!
//! Each is encoded and decoded on its way. Which call an answer belongs to is known to whoever
//! called, so a number goes along. That a member does not lead is the status of a call. Whoever founds
//! the cluster sends commands, which the log encodes.

use tinykv_keys::Asker;
use tinykv_placement::convert::{peer_to_proto, region_to_proto};
use tinykv_placement::schedule::Manual;
use tinykv_placement::state::{self, Command};
use tinykv_proto::pdpb;
use tinykv_proto::placement::{self, add_operator_request as wished};
use tinykv_raft::GroupId;
use tinykv_replica::{Peer, Region};

use super::super::envelope::travelled;

/// An enum of messages, each of which is encoded and decoded on its way, and of what is no message.
macro_rules! messages {
    (
        $(#[$about:meta])* $name:ident {
            $($(#[$what:meta])* $message:ident($type:ty),)*
        }
        $other:ident => $travelled:expr,
        $($rest:tt)*
    ) => {
        $(#[$about])*
        #[derive(Clone, Debug)]
        pub(crate) enum $name {
            $($(#[$what])* $message($type),)*
            $($rest)*
        }

        impl $name {
            /// As it arrives.
            pub(crate) fn over_the_wire(self) -> $name {
                match self {
                    $($name::$message(it) => $name::$message(travelled(&it)),)*
                    $other => $travelled,
                }
            }
        }
    };
}

messages! {
    /// What somebody asks of placement, or tells it.
    Question {
        /// A store registers its start.
        PutStore(pdpb::PutStoreRequest),
        /// A store lives.
        StoreHeartbeat(pdpb::StoreHeartbeatRequest),
        /// A store tells who waits there for locks.
        LockWaits(placement::ReportLockWaitsRequest),
        /// A region's leader reports.
        RegionHeartbeat(pdpb::RegionHeartbeatRequest),
        /// A leader wants ids for the children of a split.
        SplitIds(pdpb::AskBatchSplitRequest),
        /// A store whose log was damaged wants an id: those of new peers are above.
        FreshId(pdpb::AllocIdRequest),
        /// A leader has split its region: all parts of it.
        Split(pdpb::ReportBatchSplitRequest),
        /// Who holds a key?
        Locate(pdpb::GetRegionRequest),
        /// What is a region by now? Asked by a peer that hears of no leader.
        Region(pdpb::GetRegionByIdRequest),
        /// Some timestamps, please.
        Timestamps(pdpb::TsoRequest),
        /// A request of whoever sits at the terminal.
        Operate(placement::AddOperatorRequest),
        /// An operator empties a store, or lets it stay.
        Drain(placement::DrainRequest),
        /// An operator keeps a store from leading, or lets it lead again.
        EvictLeaders(placement::EvictLeadersRequest),
        /// An operator spreads regions.
        Scatter(placement::ScatterRequest),
        /// Who are the members? Anyone of them answers.
        Members(pdpb::GetMembersRequest),
        /// Somebody at the terminal adds or removes a member.
        ChangeMembers(placement::ChangeMembersRequest),
        /// A process that was added wants to know whom it joins.
        Join(placement::JoinRequest),
        /// A member says who it is.
        Register(placement::RegisterRequest),
        /// A member asks another what time it is.
        Greet(placement::GreetRequest),
    }
    command => command,
    /// A command of whoever founds the cluster.
    Command(Command),
}

messages! {
    /// What placement says.
    Reply {
        /// Whether a store may take part.
        StorePut(pdpb::PutStoreResponse),
        /// A store was heard.
        StoreHeartbeat(pdpb::StoreHeartbeatResponse),
        /// Which transactions wait for each other.
        Deadlocks(placement::ReportLockWaitsResponse),
        /// The leader of a region is told to do something.
        Order(pdpb::RegionHeartbeatResponse),
        /// Ids for the children of a split.
        SplitIds(pdpb::AskBatchSplitResponse),
        /// An id that nobody had before.
        FreshId(pdpb::AllocIdResponse),
        /// Who holds the key, or what the region is by now.
        Region(pdpb::GetRegionResponse),
        /// Timestamps up to this one.
        Timestamps(pdpb::TsoResponse),
        /// Who the members are.
        Members(pdpb::GetMembersResponse),
        /// What became of the request to add or remove a member.
        MembersChanged(placement::ChangeMembersResponse),
        /// Whom a process joins.
        Joined(placement::JoinResponse),
        /// Whether a member may take part.
        Registered(placement::RegisterResponse),
        /// What time it is for a member.
        Greeted(placement::GreetResponse),
    }
    status => status,
    /// The call failed: the member does not lead, or there is none that could answer.
    Failed {
        /// Whether the call was to locate a key.
        was_locating: bool,
    },
    /// The call was answered, and whoever made it does not read what: a report, a request, or a refusal.
    Done,
    /// What became of a command.
    Command(state::Reply),
}

impl Reply {
    pub(crate) fn failed(was_locating: bool) -> Reply {
        Reply::Failed { was_locating }
    }
}

/// A request as the command line sends it.
pub(crate) fn request(region: GroupId, request: Manual) -> placement::AddOperatorRequest {
    let action = match request {
        Manual::Split { keys } => wished::Action::Split(placement::SplitAtKeys { keys }),
        Manual::TransferLeader { to } => {
            let store_id = to.0;
            wished::Action::TransferLeader(placement::TransferLeaderTo { store_id })
        }
        Manual::AddPeer { to } => {
            let store_id = to.0;
            wished::Action::AddPeer(placement::AddPeerOn { store_id })
        }
        Manual::RemovePeer { from } => {
            let store_id = from.0;
            wished::Action::RemovePeer(placement::RemovePeerFrom { store_id })
        }
        Manual::MovePeer { from, to } => wished::Action::MovePeer(placement::MovePeer {
            from_store_id: from.0,
            to_store_id: to.0,
        }),
        Manual::Merge { target } => wished::Action::Merge(placement::MergeInto {
            target_region_id: target.0,
        }),
    };
    placement::AddOperatorRequest {
        region_id: region.0,
        action: Some(action),
        ..placement::AddOperatorRequest::default()
    }
}

/// A region as the asker has to see it; nothing if there is none.
pub(crate) fn located(
    found: Option<(Region, Option<Peer>)>,
    asker: Asker,
) -> pdpb::GetRegionResponse {
    let Some((region, leader)) = found else {
        return pdpb::GetRegionResponse::default();
    };
    pdpb::GetRegionResponse {
        region: region_to_proto(&region, asker),
        leader: leader.map(peer_to_proto),
        ..pdpb::GetRegionResponse::default()
    }
}
