//! A coordinator whose stores lose their snapshots.

use std::collections::BTreeSet;

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use tinykv_keys::RoutingKey;
use tinykv_proto::backup::{
    ExportRegionRequest, ExportRegionResponse, MomentRequest, MomentResponse, RemoveOthersRequest,
    RemoveOthersResponse, RestoreFileRequest, RestoreFileResponse, Stamp, Step,
};
use tinykv_proto::metapb;
use tinykv_proto::placement::Configuration;

use super::*;
use crate::{HostFuture, Region, Runtime, SystemRuntime};

/// Two stores. Each leads one region, which has the store's id.
#[derive(Debug)]
struct Stores {
    place: Location,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The last timestamp, in milliseconds.
    time_ms: u64,
    /// The number of times that store 2 will restart instead of exporting its region.
    restarts: usize,
    /// The moment that store 2 has lost.
    lost: u64,
    /// The regions that were read, in order.
    read: Vec<u64>,
    /// The regions that were released before the end of their moment.
    released: BTreeSet<u64>,
    pauses: usize,
    /// Whether region 2 has no majority.
    is_unavailable: bool,
}

async fn back_up(request: StartRequest, restarts: usize) -> (Arc<Stores>, Progress, Option<Error>) {
    let stores = Arc::new(Stores {
        place: Location::in_memory(),
        state: Mutex::new(State {
            restarts,
            ..State::default()
        }),
    });
    let job = Job::new(Arc::<Stores>::clone(&stores), &request).await;
    let job = job.expect("it begins");
    let error = job.run().await.err();
    (stores, job.progress(), error)
}

#[tokio::test]
async fn a_lost_moment_gives_a_later_backup_that_reuses_unchanged_regions() {
    let (stores, progress, error) = back_up(StartRequest::default(), 2).await;
    assert_eq!(error, None);
    assert!(progress.first_id < progress.id, "{progress:?}");
    assert_eq!(progress.lost_moments, ["restarted"; 2]);
    assert_eq!((progress.regions, progress.regions_unchanged), (2, 1));
    assert_eq!(stores.place.backup_ids().await, Ok(vec![progress.id]));
    let backup = stores.place.manifest(None).await.expect("it is complete");
    assert!(
        backup.is_one_moment && backup.parts.len() == 2,
        "{backup:?}"
    );
    assert_eq!(backup.clock_lag_ms, 7);
    let state = stores.state.lock();
    assert_eq!((&state.read[..], state.pauses), (&[1, 2][..], 6));
    assert_eq!(state.released, [1].into());
}

#[tokio::test]
async fn three_lost_moments_fail_the_backup_and_name_the_remedies() {
    let (stores, _, error) = back_up(StartRequest::default(), 3).await;
    let sentence = error.expect("it fails").to_string();
    for part in ["restarted", "free space", "archive", "--per-region"] {
        assert!(sentence.contains(part), "{sentence}");
    }
    assert_eq!(stores.place.backup_ids().await, Ok(Vec::new()));
}

#[tokio::test]
async fn only_a_request_makes_a_backup_per_region() {
    for (is_per_region, skips_unavailable) in [(true, false), (false, true)] {
        let request = StartRequest {
            is_per_region,
            skips_unavailable,
            ..StartRequest::default()
        };
        let (stores, progress, _) = back_up(request, 0).await;
        let backup = stores.place.manifest(None).await.expect("it is complete");
        assert!(!backup.is_one_moment && !progress.is_captured);
        assert_eq!(stores.state.lock().pauses, 0);
    }
}

#[tokio::test]
async fn an_unavailable_region_pauses_no_write_and_lets_a_partial_backup_begin() {
    let stores = Arc::new(Stores {
        place: Location::in_memory(),
        state: Mutex::default(),
    });
    stores.state.lock().is_unavailable = true;
    let job = Job::new(Arc::<Stores>::clone(&stores), &StartRequest::default()).await;
    let job = job.expect("it begins");
    let cancel = async {
        while job.progress().waits_for.is_empty() {
            tokio::task::yield_now().await;
        }
        assert!(job.progress().waits_for.contains("--skip-unavailable"));
        assert!(job.cancel_if_blocked());
    };
    assert_eq!(tokio::join!(job.run(), cancel).0, Err(cancelled()));
    assert_eq!(stores.state.lock().pauses, 0);
}

fn region(id: u64) -> Region {
    let (start, end) = if id == 1 { ("", "m") } else { ("m", "") };
    Region {
        meta: metapb::Region {
            id,
            start_key: start.into(),
            end_key: end.into(),
            ..metapb::Region::default()
        },
        leader: metapb::Peer {
            store_id: id,
            ..metapb::Peer::default()
        },
        size: 1,
        is_unavailable: false,
    }
}

impl Runtime for Stores {
    fn now(&self) -> Duration {
        SystemRuntime.now()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        SystemRuntime.sleep(time)
    }

    fn random(&self) -> u64 {
        SystemRuntime.random()
    }
}

impl Host for Stores {
    fn open(&self, _: &str) -> Result<Location, Error> {
        Ok(self.place.clone())
    }

    fn cluster_id(&self) -> u64 {
        1
    }

    fn cluster_version(&self) -> HostFuture<'_, u32> {
        ready(Ok(u32::MAX)).boxed()
    }

    fn timestamp(&self) -> HostFuture<'_, u64> {
        let mut state = self.state.lock();
        state.time_ms += 1_000;
        ready(Ok(state.time_ms << 18)).boxed()
    }

    fn clock_lag_ms(&self) -> HostFuture<'_, i64> {
        ready(Ok(7)).boxed()
    }

    fn configuration<'a>(&'a self, _: &'a StartRequest) -> HostFuture<'a, Option<Configuration>> {
        ready(Ok(None)).boxed()
    }

    fn hold(&self, _: UpdateServiceGcSafePointRequest) -> HostFuture<'_, ()> {
        ready(Ok(())).boxed()
    }

    fn refresh(&self) -> HostFuture<'_, Arc<[Region]>> {
        ready(Ok(self.regions())).boxed()
    }

    fn regions(&self) -> Arc<[Region]> {
        let second = Region {
            is_unavailable: self.state.lock().is_unavailable,
            ..region(2)
        };
        [region(1), second].into()
    }

    fn store_count(&self) -> usize {
        2
    }

    fn split(&self, _: BTreeSet<RoutingKey>) -> HostFuture<'_, ()> {
        unreachable!("a backup splits no region")
    }

    fn export_region(
        &self,
        store: u64,
        request: ExportRegionRequest,
    ) -> HostFuture<'_, ExportRegionResponse> {
        Box::pin(async move {
            // Store 1 finishes first.
            if store == 2 {
                tokio::task::yield_now().await;
            }
            let mut state = self.state.lock();
            if store == 2 && state.restarts > 0 {
                state.restarts -= 1;
                state.lost = request.moment;
                return Err(Error::Refused("no such snapshot".to_owned()));
            }
            if request.previous.is_some() {
                return Ok(ExportRegionResponse::default());
            }
            state.read.push(store);
            Ok(ExportRegionResponse {
                part: Some(Part {
                    start_key: request.start_key,
                    end_key: request.end_key,
                    stamp: Some(Stamp::default()),
                    files: Vec::new(),
                }),
                ..ExportRegionResponse::default()
            })
        })
    }

    fn restore_file(&self, _: u64, _: RestoreFileRequest) -> HostFuture<'_, RestoreFileResponse> {
        unreachable!("a backup restores nothing")
    }

    fn remove_others(
        &self,
        _: u64,
        _: RemoveOthersRequest,
    ) -> HostFuture<'_, RemoveOthersResponse> {
        unreachable!("a backup removes nothing")
    }

    fn moment(&self, store: u64, request: MomentRequest) -> HostFuture<'_, MomentResponse> {
        let mut state = self.state.lock();
        if store == 2 && request.moment == state.lost {
            return ready(Err(Error::Refused("restarted".to_owned()))).boxed();
        }
        state.pauses += usize::from(request.step() == Step::Pause);
        state.released.extend(request.finished_regions);
        let response = MomentResponse {
            regions: vec![region(store).meta],
            ..MomentResponse::default()
        };
        ready(Ok(response)).boxed()
    }
}
