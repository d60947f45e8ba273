//! Reads the raw keys of a range as they were at one moment.
//!
//! The caller may be a user with a grant on only that range. A store therefore captures the
//! [`ClusterSnapshot`] for it and relays the leaders' pages, so the caller sees no other keys and
//! controls no pause.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use futures::future::BoxFuture;
use tinykv_keys::{Bounds, memcomparable};
use tinykv_proto::export::export_client::ExportClient;
use tinykv_proto::export::{Page, ReadRegionRequest, ReadRequest};
use tonic::{Response, Status, Streaming};

use crate::cluster::into_message;
use crate::retry::{RetryPolicy, no_leader};
use crate::{Cluster, ClusterSnapshot, Error, Host, Runtime};

/// A page ends with the record that reaches 1 MiB, and a record has up to 17 MiB.
const PAGE_BYTES_MAX: usize = 32 << 20;

/// Time for which the capture of a moment is retried.
const CAPTURE_TIME_MAX: Duration = Duration::from_secs(30);

/// Passes a page to the caller. An error ends the export.
pub type Deliver<'a> = dyn Fn(Page) -> BoxFuture<'a, Result<(), Error>> + Sync + 'a;

/// The pages that a store sends.
#[derive(Debug)]
pub struct Pages {
    store: u64,
    stream: Streaming<Page>,
    is_complete: bool,
}

impl Pages {
    /// Asks the leader of the range's first region for the records of a new moment. Temporary
    /// errors are retried for `timeout`.
    pub async fn request(
        cluster: &Cluster,
        range: &ReadRequest,
        timeout: Duration,
    ) -> Result<Pages, Error> {
        let deadline = cluster.now() + timeout;
        let mut retries = RetryPolicy::default();
        loop {
            match Pages::request_once(cluster, range).await {
                Err(error) if cluster.now() < deadline => retries.wait(cluster, error).await?,
                outcome => return outcome,
            }
        }
    }

    /// Returns the next page, or `None` after the last.
    pub async fn next(&mut self) -> Result<Option<Page>, Error> {
        if self.is_complete {
            return Ok(None);
        }
        let page = into_message(self.store, self.stream.message().await.map(Response::new))?;
        let page = page.ok_or_else(|| {
            Error::Unavailable(format!("store {} stopped before the end", self.store))
        })?;
        self.is_complete = page.is_last;
        Ok(Some(page))
    }

    async fn request_once(cluster: &Cluster, range: &ReadRequest) -> Result<Pages, Error> {
        let regions = cluster.refresh().await?;
        let first = regions
            .iter()
            .find(|it| it.bounds().contains_raw(&range.start_key));
        let store = first.ok_or_else(no_leader)?.leader.store_id;
        Pages::new(store, connect(cluster, store)?.read(range.clone()).await)
    }

    fn new(store: u64, answer: Result<Response<Streaming<Page>>, Status>) -> Result<Pages, Error> {
        Ok(Pages {
            store,
            stream: into_message(store, answer)?,
            is_complete: false,
        })
    }
}

/// Captures a moment, and delivers the pages of `range` in it. `now_ms` reads the cluster's time.
pub async fn relay(
    cluster: &Cluster,
    range: &ReadRequest,
    now_ms: &(dyn Fn() -> u64 + Sync),
    deliver: &Deliver<'_>,
) -> Result<(), Error> {
    // A raw key that is a valid encoding belongs to the region that ends at it.
    let start = match &range.start_key[..] {
        key @ [shorter @ .., _] if memcomparable::is_encoding(key) => shorter,
        key => key,
    };
    let capture = ClusterSnapshot::capture_range(cluster, Bounds::new(start, &range.end_key));
    let moment = tokio::time::timeout(CAPTURE_TIME_MAX, capture).await;
    let moment = moment.map_err(|_| {
        Error::Unavailable(format!(
            "no moment was captured within {} s, because a region of the range is unavailable or \
             too many exports are running: see `tinykv-ctl status`",
            CAPTURE_TIME_MAX.as_secs()
        ))
    })??;
    let outcome = tokio::select! {
        outcome = deliver_regions(cluster, &moment, range, now_ms(), deliver) => outcome,
        reason = moment.keep_alive(cluster) => Err(Error::Refused(format!(
            "the moment of the export is lost: {reason}"
        ))),
    };
    moment.release(cluster).await;
    outcome
}

async fn deliver_regions(
    cluster: &Cluster,
    moment: &ClusterSnapshot,
    range: &ReadRequest,
    now_ms: u64,
    deliver: &Deliver<'_>,
) -> Result<(), Error> {
    deliver(Page {
        now_ms,
        ..Page::default()
    })
    .await?;
    let mut clients = BTreeMap::new();
    for region in &moment.regions {
        let store = region.leader.store_id;
        let client = match clients.entry(store) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(connect(cluster, store)?),
        };
        let request = ReadRegionRequest {
            moment: moment.id,
            region_id: region.meta.id,
            start_key: range.start_key.clone(),
            end_key: range.end_key.clone(),
            committed: moment.committed.clone(),
            now_ms,
        };
        let mut pages = Pages::new(store, client.read_region(request).await)?;
        while let Some(page) = pages.next().await? {
            deliver(Page {
                is_last: false,
                ..page
            })
            .await?;
        }
        moment.finish_region(region);
    }
    deliver(Page {
        is_last: true,
        ..Page::default()
    })
    .await
}

/// Opens a connection of its own, because the unread pages of a slow caller would delay other calls.
fn connect(cluster: &Cluster, store: u64) -> Result<ExportClient<tinykv_tls::Channel>, Error> {
    let client = ExportClient::new(cluster.connect(store)?);
    Ok(client.max_decoding_message_size(PAGE_BYTES_MAX))
}
