//! Converts requests for manual operators.

use tinykv_proto::placement::add_operator_request as wished;
use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use crate::schedule::ManualRequest;

/// Parses a request for a manual operator.
pub fn manual_from_proto(action: wished::Action) -> ManualRequest {
    match action {
        wished::Action::Split(split) => ManualRequest::Split {
            // Copied, so that the stored keys do not pin the buffer of the whole request.
            keys: split
                .keys
                .iter()
                .map(|key| bytes::Bytes::copy_from_slice(key))
                .collect(),
        },
        wished::Action::TransferLeader(transfer) => ManualRequest::TransferLeader {
            to: StoreId(transfer.store_id),
        },
        wished::Action::AddPeer(add) => ManualRequest::AddPeer {
            to: StoreId(add.store_id),
        },
        wished::Action::RemovePeer(remove) => ManualRequest::RemovePeer {
            from: StoreId(remove.store_id),
        },
        wished::Action::MovePeer(moved) => ManualRequest::MovePeer {
            from: Some(StoreId(moved.from_store_id)).filter(|it| it.0 != 0),
            to: Some(StoreId(moved.to_store_id)).filter(|it| it.0 != 0),
        },
        wished::Action::Merge(merge) => ManualRequest::Merge {
            target: GroupId(merge.target_region_id),
        },
    }
}
