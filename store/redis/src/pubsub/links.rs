//! The task that carries the broker's batches to the other stores.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use tinykv_process::process::Stop;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::broker::Transmission;
use super::frame::{Frame, StoreId};
use super::hub::Hub;
use super::limits::LIST_INTERVAL;
use super::peer::{LinkError, LinkId};

/// The other stores of the cluster. The process implements it, because this crate knows neither
/// placement nor gRPC.
pub trait Network: Send + Sync {
    /// Returns the addresses of the stores within a second, if necessary from an earlier list.
    fn stores(&self) -> BoxFuture<'_, BTreeMap<StoreId, String>>;

    /// Opens a link that passes `frames` to [`Hub::answer`] at a store, and returns the responses.
    fn link(
        &self,
        store: StoreId,
        address: String,
        frames: mpsc::Receiver<Bytes>,
    ) -> BoxStream<'static, Result<Bytes, LinkError>>;
}

/// An open link. Dropping it closes the connection.
struct Link {
    frames: mpsc::Sender<Bytes>,
    responses: BoxStream<'static, Result<Bytes, LinkError>>,
}

impl Hub {
    /// Serves the links to other stores, from the hub's first use until `stop` is requested and all
    /// requests are answered.
    pub fn run(self, network: Box<dyn Network>, stop: Stop) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                () = self.wait_for_work() => self.serve_links(network.as_ref(), &stop).await,
                () = stop.requested() => {}
            }
        })
    }

    async fn serve_links(&self, network: &dyn Network, stop: &Stop) {
        let started = Instant::now();
        let mut links = BTreeMap::new();
        let mut listing = network.stores();
        let (mut stopped, mut is_stopping) = (pin!(stop.requested()), false);
        loop {
            let deadline = self.transmit(network, &mut links, started.elapsed());
            if is_stopping && self.with_state(|state| state.callers.is_empty()) {
                return;
            }
            tokio::select! {
                responses = poll_fn(|context| poll_responses(&mut links, context)) => {
                    for (link, response) in responses {
                        let decode = |it| Frame::decode(it).map_err(|_| LinkError::Broken);
                        let (response, now) = (response.and_then(decode), started.elapsed());
                        self.with_state(|state| state.broker.on_link(link, response, now));
                    }
                }
                stores = &mut listing => {
                    self.with_state(|state| state.broker.on_stores(&stores));
                    listing = sleep(LIST_INTERVAL).then(|()| network.stores()).boxed();
                }
                () = self.wait_for_work() => {}
                Some(()) = OptionFuture::from(deadline.map(|it| sleep_until(started + it))) => {}
                () = &mut stopped, if !is_stopping => is_stopping = true,
            }
        }
    }

    /// Sends the batches that are due and closes abandoned links. Returns the broker's next deadline.
    fn transmit(
        &self,
        network: &dyn Network,
        links: &mut BTreeMap<LinkId, Link>,
        now: Duration,
    ) -> Option<Duration> {
        let (transmissions, abandoned, deadline) = self.with_state(|state| {
            let broker = &mut state.broker;
            let transmissions = broker.take_due_batches(now);
            let abandoned = links.keys().filter(|it| broker.store_of(**it).is_none());
            let abandoned: Vec<LinkId> = abandoned.copied().collect();
            (transmissions, abandoned, broker.deadline())
        });
        links.retain(|link, _| !abandoned.contains(link));
        for Transmission {
            link,
            address,
            frame,
        } in transmissions
        {
            let link = links.entry(link).or_insert_with(|| {
                let (frames, receiver) = mpsc::channel(1);
                let responses = network.link(frame.to, address, receiver);
                Link { frames, responses }
            });
            // One batch is in flight at most, so only a broken link fails, which its responses report.
            let _ = link.frames.try_send(frame.encode());
        }
        deadline
    }
}

/// Returns the next response of every link that has one.
fn poll_responses(
    links: &mut BTreeMap<LinkId, Link>,
    context: &mut Context<'_>,
) -> Poll<Vec<(LinkId, Result<Bytes, LinkError>)>> {
    let mut responses = Vec::new();
    for (id, link) in links {
        if let Poll::Ready(response) = link.responses.poll_next_unpin(context) {
            responses.push((*id, response.unwrap_or(Err(LinkError::Broken))));
        }
    }
    if responses.is_empty() {
        Poll::Pending
    } else {
        Poll::Ready(responses)
    }
}
