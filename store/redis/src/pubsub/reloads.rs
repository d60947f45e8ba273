//! The hub's calls for [keyspace notifications](crate::notifications).

use std::time::Duration;

use tinykv_types::reply::Reply;
use tokio::time::{sleep, timeout};

use super::frame::{Answer, Request};
use super::hub::Hub;
use super::listeners::Reload;

/// Interval at which the stores are asked whether they have applied a new setting.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Hub {
    /// Delivers a message to this store's listeners that may read `raw_key`.
    pub(crate) fn notify(&self, channel: &[u8], payload: &[u8], raw_key: &[u8]) {
        self.with_state(|state| {
            state
                .broker
                .subscriptions
                .deliver_unsharded(channel, payload, Some(raw_key))
        });
    }

    /// Closes the connections of this store's listeners, which have missed an event.
    pub(crate) fn close_listeners(&self) {
        self.with_state(|state| state.broker.subscriptions.close_listeners());
    }

    /// Tells all stores that the setting has changed. The future waits for their reloads. A store that is
    /// passed over reloads on its return.
    pub(crate) fn reload_everywhere(&self) -> impl Future<Output = ()> {
        let is_done = |answer| answer == Answer::Recipients(0);
        let mut asked = self.submit(&Request::Reload, is_done);
        async move {
            while !asked.await {
                sleep(POLL_INTERVAL).await;
                asked = self.submit(&Request::CountOutdated, is_done);
            }
        }
    }

    /// Begins a reload once one is requested, or after `interval`.
    pub(crate) async fn next_reload(&self, interval: Duration) -> Reload {
        while !self.with_state(|state| state.broker.subscriptions.listeners.needs_reload())
            && timeout(interval, self.reload_requested()).await.is_ok()
        {}
        self.with_state(|state| state.broker.subscriptions.listeners.begin_reload())
    }

    /// Admits or refuses the listeners that have waited for a reload.
    pub(crate) fn finish_reload(&self, reload: Reload, result: &Result<(), Reply>) {
        self.with_state(|state| state.broker.subscriptions.finish_reload(reload, result));
    }
}
