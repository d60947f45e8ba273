//! Reports the changes and expiries of raw keys to the connections that track them.
//!
//! While a change could go unnoticed, the store invalidates the clients' whole caches every second.

use std::time::Duration;

use tinykv_client::watch::{ChangeKind, Watch, Watcher};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};

use super::events::{Loss, update_timers};
use super::expiries::Expiries;
use super::{Notifier, error_reply};
use crate::clients::Tracking;

/// Interval of the checks of the feed, and the longest wait of a connection for the first listing.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which a feed without connections is closed. Opening it again scans all keys.
const IDLE_INTERVAL: Duration = Duration::from_mins(1);

impl Notifier {
    pub(super) async fn serve_tracking(&self, tracking: &Tracking) {
        loop {
            tracking.until_active().await;
            let unused = async {
                while !tracking.deactivate_if_unused() {
                    sleep(IDLE_INTERVAL).await;
                }
            };
            tokio::select! {
                () = unused => {}
                () = self.keep_watching(tracking) => {}
            }
        }
    }

    async fn keep_watching(&self, tracking: &Tracking) {
        loop {
            match self.client.watch(Watch::range("", "").keys_only()).await {
                Ok(watcher) => {
                    let loss = self.invalidate(watcher, tracking).await;
                    tracing::warn!(%loss, "emptying the caches of Redis clients");
                }
                Err(error) => _ = tracking.set_status(Err(error_reply("tracked keys", error))),
            }
            tracking.invalidate_all();
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Reports changes until one is lost.
    async fn invalidate(&self, mut watcher: Watcher, tracking: &Tracking) -> Loss {
        let mut expiries = Expiries::new(self);
        let (mut is_complete, mut checked) = (false, Instant::now());
        loop {
            match expiries.advance(&mut watcher) {
                Ok(keys) => keys.iter().for_each(|key| tracking.on_change(key)),
                Err(loss) => return loss,
            }
            if checked.elapsed() >= CHECK_INTERVAL || is_complete != expiries.has_listed {
                let has_admitted = tracking.set_status(Ok(()));
                if has_admitted && (!is_complete || watcher.last_failure().is_some()) {
                    tracking.invalidate_all();
                }
                (is_complete, checked) = (expiries.has_listed, Instant::now());
            }
            let takes_changes = expiries.timers.can_accept_changes();
            let batch = tokio::select! {
                () = expiries.wait() => continue,
                batch = watcher.next(), if takes_changes => batch,
            };
            let changes = match batch {
                Ok(batch) => batch.changes,
                Err(error) => return Loss::Feed(error),
            };
            for change in changes {
                update_timers(&mut expiries.timers, &change);
                match change.kind {
                    ChangeKind::DeleteRange { .. } => tracking.invalidate_all(),
                    _ => tracking.on_change(&change.key),
                }
                consume_budget().await;
            }
        }
    }
}
