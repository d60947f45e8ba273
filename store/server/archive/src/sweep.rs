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
        // The request's spans shrink to the keys that are not done yet.
        let mut request = request.clone();
        let mut calls = FuturesUnordered::new();
        // The stores with a call in flight, and those to call next.
        let mut busy = BTreeSet::new();
        let mut due = self.stores();
        let mut delay = self.timing.cut / 10;
        let mut timer = self.host.sleep(delay);
        // The reason for the lack of progress, and whether one has been reported.
        let mut obstacle = None;
        let mut is_stalled = false;

        while !request.spans.is_empty() {
            // Send all remaining spans to each due store, which executes those that it leads. A store
            // has one call at a time, so that a slow one is not given the same work twice.
            for store in take(&mut due).into_iter().filter(|it| busy.insert(*it)) {
                let request = request.clone();
                calls.push(async move { (store, self.call(store, request).await) });
            }

            // Wait for one response, so that a slow store does not delay the others. Responses take
            // precedence over the timer, because progress clears the obstacle that it would report.
            let (store, response) = tokio::select! {
                biased;
                Some(answer) = calls.next() => answer,
                () = &mut timer => {
                    if let Some(obstacle) = obstacle.take() {
                        is_stalled = true;
                        self.on_failure(activity, &obstacle);
                    }

                    // Back off, and ask all stores again: the remaining keys may have new leaders.
                    delay = Duration::min(2 * delay, self.timing.cut);
                    due = self.stores();
                    timer = self.host.sleep(delay);
                    continue;
                }
            };

            busy.remove(&store);
            match response {
                // A store that has made progress may have more to do, so it is called again at once.
                Ok(response) if !response.done.is_empty() => {
                    request.spans = subtract(&request.spans, response.done.clone());
                    on_done(response);
                    due = vec![store];
                    obstacle = None;
                    if take(&mut is_stalled) {
                        self.on_success(activity);
                    }
                }
                Ok(response) if !response.waits_for.is_empty() => {
                    obstacle = Some(response.waits_for)
                }
                // Only a refusal fails the sweep. Any other error counts as an absent store, and the
                // timer repeats the call.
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
