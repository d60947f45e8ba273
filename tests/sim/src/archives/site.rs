//! The tasks of a cluster that runs beside another: its coordinator, a client, and its operator's commands.

use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tinykv_archive::{Archive, Coordinator, Host, Timing, orders};
use tinykv_client::retry::Access;
use tinykv_client::{Error, Reason};
use tinykv_keys::KeyView;
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::archive::{ArchiveRequest, Inspect};
use tinykv_proto::kvrpcpb::RawPutRequest;
use tinykv_proto::placement::{ArchiveRecordRequest, ArchiveRecordResponse};
use tinykv_raft::GroupId;

use super::{Archives, TIMING, URL};

/// A promotion waits two of these batches for its acknowledgement, which may need a heartbeat.
pub(crate) const SITE_TIMING: Timing = Timing {
    batch: Duration::from_millis(500),
    idle_batch: Duration::from_secs(1),
    ..TIMING
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const WRITE_INTERVAL: Duration = Duration::from_millis(60);
const WRITE_TIME_MAX: Duration = Duration::from_millis(150);

/// The faults that the script has chosen for a site, and the findings of its client.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SiteState {
    /// Whether no store coordinates, as if the first region were lost.
    pub(crate) has_no_coordinator: bool,
    /// Whether the coordinator reaches no store.
    pub(crate) has_no_cuts: bool,
    /// A region whose messages are all dropped.
    pub(crate) lost_region: Option<GroupId>,
    /// The last time at which the cluster has refused a write as closed.
    pub(crate) refused_at: Duration,
}

impl Archives {
    pub(crate) fn site(&self) -> MutexGuard<'_, SiteState> {
        self.site.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn run_site(&self, keys: &[String]) {
        let coordinate = async {
            loop {
                self.await_coordinator(true).await;
                tokio::select! {
                    biased;
                    () = self.await_coordinator(false) => {}
                    never = Coordinator::new(self, SITE_TIMING).run() => match never {},
                }
            }
        };
        tokio::select! {
            biased;
            () = coordinate => {}
            () = self.keep_writing(keys) => {}
        }
    }

    /// Returns placement's record, with its times.
    pub(crate) async fn state(&self) -> ArchiveRecordResponse {
        self.net
            .call_placement(ArchiveRecordRequest::default())
            .await
    }

    /// Does what `archive start` does.
    pub(crate) async fn start(&self, options: orders::Options) {
        let state = self.state().await;
        let cluster_id = state.header.unwrap_or_default().cluster_id;
        let claimed = Archive::claim(self.storage.archive().place, cluster_id).await;
        claimed.expect("it is this cluster's");
        let earlier = state.record.unwrap_or_default().target;
        let target = options.target(URL.to_owned(), earlier.as_ref());
        self.order(&|it| orders::start(it, &target)).await;
    }

    /// Does what `archive stop` does, and checks that the archive has all earlier writes.
    pub(crate) async fn stop(&self) {
        let (began, state) = (self.net.now(), self.state().await);
        self.order(&|_| Ok(())).await;
        let last = self
            .wait_until(&|it| orders::has_archived(it, state.time_ms))
            .await;
        self.order(&orders::stop).await;
        let [cut_began, _] = self.ledger().round(&last.cut.expect("it has a batch"));
        assert!(
            !self.ledger().has_write_between(cut_began, began),
            "B15: the archive was stopped at {began:?} with the cut of {cut_began:?}"
        );
        let mark = ArchiveRequest {
            url: URL.to_owned(),
            step: Some(Step::Inspect(Inspect {
                writes: true,
                left_series: last.series,
                ..Inspect::default()
            })),
            ..ArchiveRequest::default()
        };
        let _a_promotion_waits_in_vain = self.store(state.stores[0].id, mark).await;
    }

    async fn await_coordinator(&self, is_wanted: bool) {
        while self.site().has_no_coordinator == is_wanted {
            self.net.sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes the keys in turn, whatever the cluster's role.
    async fn keep_writing(&self, keys: &[String]) {
        for key in keys.iter().cycle().map(|it| Bytes::from(it.clone())) {
            let request = RawPutRequest {
                key: key.clone(),
                value: format!("{:?}", self.net.now()).into(),
                ..RawPutRequest::default()
            };
            let attempt = |target| {
                let request = request.clone();
                async move { self.net.send_once(&target, request).await }
            };
            let written = self
                .net
                .retry(Access::Write, KeyView::Raw, key, WRITE_TIME_MAX, attempt);
            let written = written.await;
            self.net.count(written.is_ok());
            if let Err(Error::DefinitelyNot {
                reason: Reason::Refused { .. },
                ..
            }) = written
            {
                self.site().refused_at = self.net.now();
            }
            self.net.sleep(WRITE_INTERVAL).await;
        }
    }
}
