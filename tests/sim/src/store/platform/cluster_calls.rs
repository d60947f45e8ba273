//! A simulated store's calls to placement and to the leaders of other regions.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_env::Env;
use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_proto::store::{
    RawLockingRequest, RawLockingResponse, RawReadStoredRequest, RawReadStoredResponse,
    RawUnitsRequest, RawUnitsResponse, RawValidateRequest, RawValidateResponse,
};
use tinykv_proto::{metapb, pdpb, placement};
use tinykv_raft::GroupId;
use tinykv_replica::StoreId;
use tinykv_store::context::convert;
use tinykv_store::context::placement::CallError;
use tinykv_store::context::platform::{
    ClusterCalls, Orders, PlacementFuture, PlatformFuture, RegionAnswer, RegionCall,
};
use tinykv_transaction::Timestamp;
use tokio::sync::mpsc;

use super::SimPlatform;
use crate::placement::{Question, Reply};
use crate::runtime::Syscall;
use crate::transactions::RelayedCall;

/// Timeout of a call to placement, after which the store switches to another member.
const CALL_TIME_MAX: Duration = Duration::from_secs(1);

impl ClusterCalls for SimPlatform {
    fn put_store(&self, store: metapb::Store) -> PlacementFuture<'_, ()> {
        let request = pdpb::PutStoreRequest {
            store: Some(store),
            cluster_version_max: CLUSTER_VERSION_MAX,
            starts: self.starts.to_proto(),
            ..pdpb::PutStoreRequest::default()
        };
        self.call(Question::PutStore(request), |reply| match reply {
            Reply::StorePut(it) => check_header(it.header.as_ref(), ()),
            _ => None,
        })
    }

    fn allocate(&self, count: u32) -> PlacementFuture<'_, RangeInclusive<u64>> {
        let request = pdpb::AllocIdRequest {
            count,
            ..pdpb::AllocIdRequest::default()
        };
        self.call(Question::FreshId(request), move |reply| match reply {
            Reply::FreshId(it) => {
                check_header(it.header.as_ref(), it.id + 1 - u64::from(count)..=it.id)
            }
            _ => None,
        })
    }

    fn timestamp(&self) -> PlacementFuture<'_, Timestamp> {
        let request = pdpb::TsoRequest {
            count: 1,
            ..pdpb::TsoRequest::default()
        };
        self.call(Question::Timestamps(request), |reply| match reply {
            Reply::Timestamps(it) => check_header(
                it.header.as_ref(),
                convert::timestamp_from_proto(it.timestamp.unwrap_or_default()),
            ),
            _ => None,
        })
    }

    fn store_heartbeat(
        &self,
        mut heartbeat: pdpb::StoreHeartbeatRequest,
    ) -> PlacementFuture<'_, pdpb::StoreHeartbeatResponse> {
        if let Some(capacities) = &self.capacities {
            capacities.fill_in_store(&mut heartbeat, &self.directory);
        }
        self.call(
            Question::StoreHeartbeat(Box::new(heartbeat)),
            |reply| match reply {
                Reply::StoreHeartbeat(mut it) => {
                    it.feeds = it.feeds.map(|sent| self.feed_settings.unwrap_or(sent));
                    check_header(it.header.clone().as_ref(), it)
                }
                _ => None,
            },
        )
    }

    fn report_lock_waits(
        &self,
        report: placement::ReportLockWaitsRequest,
    ) -> PlacementFuture<'_, Vec<placement::Deadlock>> {
        self.call(Question::LockWaits(report), |reply| match reply {
            Reply::Deadlocks(it) => check_header(it.header.as_ref(), it.deadlocks),
            _ => None,
        })
    }

    fn region_heartbeats(
        &self,
        mut heartbeats: mpsc::Receiver<pdpb::RegionHeartbeatRequest>,
    ) -> PlacementFuture<'_, Orders> {
        Box::pin(async move {
            let member = self.link.member().ok_or_else(no_answer)?;
            let syscalls = Arc::clone(&self.syscalls);
            let capacities = self.capacities.clone();
            let send = async move {
                while let Some(mut heartbeat) = heartbeats.recv().await {
                    if let Some(capacities) = &capacities {
                        capacities.fill_in_region(&mut heartbeat);
                    }
                    syscalls.push(Syscall::Notify(
                        member,
                        Question::RegionHeartbeat(heartbeat),
                    ));
                }
            };
            self.syscalls.push(Syscall::Spawn(Box::pin(send)));
            Ok(self.link.open(member))
        })
    }

    fn region(&self, region: GroupId) -> PlacementFuture<'_, Option<metapb::Region>> {
        let request = pdpb::GetRegionByIdRequest {
            region_id: region.0,
            ..pdpb::GetRegionByIdRequest::default()
        };
        self.call(Question::Region(request), region_from_reply)
    }

    fn region_at<'a>(&'a self, key: &'a [u8]) -> PlacementFuture<'a, Option<metapb::Region>> {
        let request = pdpb::GetRegionRequest {
            region_key: key.to_vec().into(),
            ..pdpb::GetRegionRequest::default()
        };
        self.call(Question::Locate(request), region_from_reply)
    }

    fn ask_batch_split<'a>(
        &'a self,
        region: metapb::Region,
        keys: &'a [Bytes],
        reason: pdpb::SplitReason,
    ) -> PlacementFuture<'a, (Vec<pdpb::SplitId>, Vec<Bytes>)> {
        let request = pdpb::AskBatchSplitRequest {
            region: Some(region),
            split_count: u32::try_from(keys.len()).unwrap_or(u32::MAX),
            split_keys: keys.to_vec(),
            reason: reason.into(),
            ..pdpb::AskBatchSplitRequest::default()
        };
        self.call(Question::SplitIds(request), |reply| match reply {
            Reply::SplitIds(it) => check_header(it.header.as_ref(), (it.ids, it.split_keys)),
            _ => None,
        })
    }

    fn report_batch_split(&self, regions: Vec<metapb::Region>) -> PlacementFuture<'_, ()> {
        let request = pdpb::ReportBatchSplitRequest {
            regions,
            ..pdpb::ReportBatchSplitRequest::default()
        };
        self.call(Question::Split(request), |reply| match reply {
            Reply::Done => Some(Ok(())),
            _ => None,
        })
    }

    fn call_leader(
        &self,
        key: Bytes,
        call: RegionCall,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RegionAnswer>> {
        Box::pin(self.relay_call(deadline, |done| {
            RelayedCall::Transactional(key, Box::new(call), done)
        }))
    }

    fn call_raw_leader(
        &self,
        key: Bytes,
        request: RawLockingRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawLockingResponse>> {
        let limit = deadline.saturating_sub(self.env.now());
        Box::pin(self.relay_call(deadline, move |done| {
            RelayedCall::Raw(key, Box::new(request), limit, done)
        }))
    }

    fn fetch_pages(
        &self,
        key: Bytes,
        request: RawUnitsRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawUnitsResponse>> {
        let limit = deadline.saturating_sub(self.env.now());
        Box::pin(self.relay_call(deadline, move |done| {
            RelayedCall::Pages(key, Box::new(request), limit, done)
        }))
    }

    fn read_stored(
        &self,
        key: Bytes,
        request: RawReadStoredRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawReadStoredResponse>> {
        Box::pin(self.relay_call(deadline, |done| {
            RelayedCall::ReadStored(key, Box::new(request), done)
        }))
    }

    fn validate_at(
        &self,
        store: StoreId,
        key: Bytes,
        request: RawValidateRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawValidateResponse>> {
        let limit = deadline.saturating_sub(self.env.now());
        Box::pin(self.relay_call(deadline, move |done| {
            RelayedCall::Validate(store, key, Box::new(request), limit, done)
        }))
    }

    fn count_by_region(
        &self,
        keys: Vec<Bytes>,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<Vec<usize>>> {
        Box::pin(self.relay_call(deadline, |done| RelayedCall::CountByRegion(keys, done)))
    }

    /// Does nothing, because the next failed call switches to another member.
    fn forget_leader(&self) {}

    fn follow_state(&self, mark: pdpb::StateMark) {
        self.identities.set_mark(self.store, mark);
    }
}

impl SimPlatform {
    async fn relay_call<T: Send + 'static>(
        &self,
        deadline: Duration,
        errand: impl FnOnce(tokio::sync::oneshot::Sender<T>) -> RelayedCall + Send,
    ) -> Option<T> {
        tokio::select! {
            biased;
            answer = self.syscalls.invoke(|done| Syscall::CallLeader(errand(done))) => Some(answer),
            () = self.syscalls.sleep(deadline.saturating_sub(self.env.now())) => None,
        }
    }

    /// Calls the presumed leader of placement.
    fn call<'a, T: Send + 'a>(
        &'a self,
        question: Question,
        read: impl FnOnce(Reply) -> Option<Result<T, CallError>> + Send + 'a,
    ) -> PlacementFuture<'a, T> {
        Box::pin(async move {
            let member = self.link.member().ok_or_else(no_answer)?;
            if self.link.is_outdated(self.env.now()) {
                let members = Question::Members(pdpb::GetMembersRequest::default());
                self.syscalls.push(Syscall::Notify(member, members));
            }
            let answer = self
                .syscalls
                .invoke(move |done| Syscall::Call(member, question, done));
            let reply = tokio::select! {
                biased;
                reply = answer => read(reply),
                () = self.syscalls.sleep(CALL_TIME_MAX) => None,
            };
            reply.unwrap_or_else(|| {
                self.link.skip_member(member);
                Err(no_answer())
            })
        })
    }
}

fn no_answer() -> CallError {
    CallError::Unreachable {
        addresses: String::new(),
        reason: String::new(),
    }
}

/// Returns the response, or an error if its header reports a rejection.
fn check_header<T>(
    header: Option<&pdpb::ResponseHeader>,
    answer: T,
) -> Option<Result<T, CallError>> {
    let error = header.and_then(|header| header.error.as_ref());
    Some(match error {
        None => Ok(answer),
        Some(error) => Err(CallError::Refused {
            kind: error.r#type(),
            message: error.message.clone(),
        }),
    })
}

fn region_from_reply(reply: Reply) -> Option<Result<Option<metapb::Region>, CallError>> {
    match reply {
        Reply::Region(it) => Some(Ok(it.region)),
        _ => None,
    }
}
