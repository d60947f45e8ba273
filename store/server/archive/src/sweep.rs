//! Repeats a step on all stores until their responses cover its keys.

use std::collections::BTreeSet;
use std::mem::take;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tinykv_backup::Error;
use tinykv_proto::archive::{ArchiveRequest, ArchiveResponse};

use crate::coordinator::{Activity, Coordinator};
use crate::ranges::subtract;

impl Coordinator<'_> {
    /// Returns the ids of all stores.
    pub(crate) fn stores(&self) -> Vec<u64> {
        self.known.lock().stores.iter().map(|it| it.id).collect()
    }

    /// Calls a store. An error in its response becomes [`Error::Refused`].
    pub(crate) async fn call(
        &self,
        store: u64,
        request: ArchiveRequest,
    ) -> Result<ArchiveResponse, Error> {
        let response = self
            .host
            .store(store, request)
            .await
            .map_err(|it| Error::Unavailable(it.to_string()))?;
        match &response.region_error {
            Some(error) => Err(Error::Unavailable(format!(
                "store {store}: {}",
                error.message
            ))),
            None if response.error.is_empty() => Ok(response),
            None => Err(Error::Refused(format!("store {store}: {}", response.error))),
        }
    }

    /// Executes a step for all its keys, and passes on each response with some of them. After a change of
    /// leaders, two responses may have the same keys. Waits for unavailable regions without a limit.
    pub(crate) async fn sweep(
        &self,
        activity: Activity,
        request: &ArchiveRequest,
        on_done: &mut (dyn FnMut(ArchiveResponse) + Send),
    ) -> Result<(), Error> {
        let (mut request, mut calls, mut busy) =
            (request.clone(), FuturesUnordered::new(), BTreeSet::new());
        let (mut due, mut delay) = (self.stores(), self.timing.cut / 10);
        let (mut timer, mut obstacle, mut is_stalled) = (self.host.sleep(delay), None, false);
        while !request.spans.is_empty() {
            for store in take(&mut due).into_iter().filter(|it| busy.insert(*it)) {
                let request = request.clone();
                calls.push(async move { (store, self.call(store, request).await) });
            }
            let (store, response) = tokio::select! {
                biased;
                Some(answer) = calls.next() => answer,
                () = &mut timer => {
                    if let Some(obstacle) = obstacle.take() {
                        is_stalled = true;
                        self.on_failure(activity, &obstacle);
                    }
                    delay = Duration::min(2 * delay, self.timing.cut);
                    (due, timer) = (self.stores(), self.host.sleep(delay));
                    continue;
                }
            };
            busy.remove(&store);
            match response {
                Ok(response) if !response.done.is_empty() => {
                    request.spans = subtract(&request.spans, response.done.clone());
                    on_done(response);
                    (due, obstacle) = (vec![store], None);
                    if take(&mut is_stalled) {
                        self.on_success(activity);
                    }
                }
                Ok(response) if !response.waits_for.is_empty() => {
                    obstacle = Some(response.waits_for)
                }
                Err(error @ Error::Refused(_)) => return Err(error),
                _ if busy.is_empty() => {
                    obstacle = obstacle.or_else(|| Some("a region has no leader".to_owned()))
                }
                _ => {}
            }
        }
        Ok(())
    }
}
