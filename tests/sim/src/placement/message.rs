//! The messages of placement's services, which both ends build and read with the production
//! conversions.
//!
//! Each message is encoded and decoded in transit. It carries a call number, because a real caller
//! knows which call a response belongs to. A member that is not the leader reports this as the
//! call's status. The bootstrap sends commands, which the log encodes.

use tinykv_keys::KeyView;
use tinykv_node::convert::peer_to_proto;
use tinykv_placement::convert::region_to_proto;
use tinykv_placement::schedule::ManualRequest;
use tinykv_placement::state::{self, Command};
use tinykv_proto::pdpb;
use tinykv_proto::placement::{self, add_operator_request as wished};
use tinykv_raft::GroupId;
use tinykv_replica::{Peer, Region};

use super::super::envelope::round_trip;

/// Defines an enum of messages that are encoded and decoded in transit, plus variants that are
/// passed unchanged.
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
            /// Returns the message as the receiver decodes it.
            pub(crate) fn over_the_wire(self) -> $name {
                match self {
                    $($name::$message(it) => $name::$message(round_trip(&it)),)*
                    $other => $travelled,
                }
            }
        }
    };
}

messages! {
    /// A request or report to placement.
    Question {
        /// A store registers its start.
        PutStore(pdpb::PutStoreRequest),
        /// A store reports that it is alive.
        StoreHeartbeat(Box<pdpb::StoreHeartbeatRequest>),
        /// A store reports the transactions that are waiting for its locks.
        LockWaits(placement::ReportLockWaitsRequest),
        /// A region's leader reports the region's state.
        RegionHeartbeat(pdpb::RegionHeartbeatRequest),
        /// A leader requests ids for the children of a split.
        SplitIds(pdpb::AskBatchSplitRequest),
        /// A store with a damaged log requests a fresh id. Peers created later have higher ids.
        FreshId(pdpb::AllocIdRequest),
        /// A leader reports all regions that resulted from a split.
        Split(pdpb::ReportBatchSplitRequest),
        /// Looks up the region that holds a key.
        Locate(pdpb::GetRegionRequest),
        /// Looks up a region's current state. Sent by a peer that has no leader.
        Region(pdpb::GetRegionByIdRequest),
        /// Requests timestamps.
        Timestamps(pdpb::TsoRequest),
        /// Reads or replaces the record of the archive.
        Archive(Box<placement::ArchiveRecordRequest>),
        /// An administrator requests an operator.
        Operate(placement::AddOperatorRequest),
        /// An administrator drains a store, or cancels a drain.
        Drain(placement::DrainRequest),
        /// An administrator starts or stops evicting leaders from a store.
        EvictLeaders(placement::EvictLeadersRequest),
        /// An administrator scatters regions.
        Scatter(placement::ScatterRequest),
        /// An administrator changes a setting.
        Configure(placement::ConfigureRequest),
        /// An administrator sets or removes a rule.
        ChangeRule(placement::ChangeRuleRequest),
        /// An administrator plans or confirms the loss of keys.
        GiveUp(placement::GiveUpRequest),
        /// Requests the member list, which any member can serve.
        Members(pdpb::GetMembersRequest),
        /// An administrator adds or removes a member.
        ChangeMembers(placement::ChangeMembersRequest),
        /// An added process asks which cluster it joins.
        Join(placement::JoinRequest),
        /// A member registers its identity.
        Register(placement::RegisterRequest),
        /// A member requests another member's time.
        Greet(placement::GreetRequest),
    }
    command => command,
    /// A command that bootstraps the cluster.
    Command(Command),
}

messages! {
    /// A response or order from placement.
    Reply {
        /// Accepts or rejects a store's registration.
        StorePut(pdpb::PutStoreResponse),
        /// Acknowledges a store's heartbeat.
        StoreHeartbeat(pdpb::StoreHeartbeatResponse),
        /// The deadlocks among the reported lock waits.
        Deadlocks(placement::ReportLockWaitsResponse),
        /// An order for a region's leader.
        Order(pdpb::RegionHeartbeatResponse),
        /// Ids for the children of a split.
        SplitIds(pdpb::AskBatchSplitResponse),
        /// A newly allocated id.
        FreshId(pdpb::AllocIdResponse),
        /// The current state of the region that was looked up by key or id.
        Region(pdpb::GetRegionResponse),
        /// A batch of timestamps, identified by the last one.
        Timestamps(pdpb::TsoResponse),
        /// The record of the archive.
        Archive(Box<placement::ArchiveRecordResponse>),
        /// The member list.
        Members(pdpb::GetMembersResponse),
        /// The result of a request to add or remove a member.
        MembersChanged(placement::ChangeMembersResponse),
        /// The keys without a good replica, and the regions that replace the confirmed ones.
        GivenUp(placement::GiveUpResponse),
        /// The cluster that a process joins.
        Joined(placement::JoinResponse),
        /// Accepts or rejects a member's registration.
        Registered(placement::RegisterResponse),
        /// A member's current time.
        Greeted(placement::GreetResponse),
    }
    status => status,
    /// The call failed, because the member is not the leader or no member could respond.
    Failed {
        /// Whether the call was a key lookup.
        was_locating: bool,
    },
    /// A greeting was rejected with this code.
    NotGreeted(tonic::Code),
    /// The call was answered, but the caller ignores the content. Used for reports, operator
    /// requests and rejections.
    Done,
    /// The result of a command.
    Command(state::Reply),
}

impl Reply {
    pub(crate) fn failed(was_locating: bool) -> Reply {
        Reply::Failed { was_locating }
    }
}

/// Builds an operator request as the command line tool sends it.
pub(crate) fn request(region: GroupId, request: ManualRequest) -> placement::AddOperatorRequest {
    let action = match request {
        ManualRequest::Split { keys } => wished::Action::Split(placement::SplitAtKeys { keys }),
        ManualRequest::TransferLeader { to } => {
            let store_id = to.0;
            wished::Action::TransferLeader(placement::TransferLeaderTo { store_id })
        }
        ManualRequest::AddPeer { to } => {
            let store_id = to.0;
            wished::Action::AddPeer(placement::AddPeerOn { store_id })
        }
        ManualRequest::RemovePeer { from } => {
            let store_id = from.0;
            wished::Action::RemovePeer(placement::RemovePeerFrom { store_id })
        }
        ManualRequest::MovePeer { from, to } => wished::Action::MovePeer(placement::MovePeer {
            from_store_id: from.map_or(0, |it| it.0),
            to_store_id: to.map_or(0, |it| it.0),
        }),
        ManualRequest::Merge { target } => wished::Action::Merge(placement::MergeInto {
            target_region_id: target.0,
        }),
    };
    placement::AddOperatorRequest {
        region_id: region.0,
        action: Some(action),
        ..placement::AddOperatorRequest::default()
    }
}

/// Builds a lookup response in the caller's key encoding. The response is empty if no region was
/// found.
pub(crate) fn lookup_response(
    found: Option<(Region, Option<Peer>)>,
    key_view: KeyView,
) -> pdpb::GetRegionResponse {
    let Some((region, leader)) = found else {
        return pdpb::GetRegionResponse::default();
    };
    pdpb::GetRegionResponse {
        region: region_to_proto(&region, key_view),
        leader: leader.map(peer_to_proto),
        ..pdpb::GetRegionResponse::default()
    }
}
