//! Keyspace notifications, read from the change feed of all raw keys.
//!
//! A store watches the keys only while notifications are enabled and it has a *listener*: a subscriber
//! whose channel or pattern could match one. It delivers events to its own listeners only, so each gets
//! an event once, whichever store wrote the key.
//!
//! The setting is an internal record. A *reload* reads it, and starts or ends the watch. A new listener
//! and `CONFIG SET` both wait for a reload, so no later write is missed. A store that has lost an event
//! closes its listeners' connections.
//!
//! * `flags`: the value of `notify-keyspace-events`.
//! * `timers`: the keys that expire next. No I/O.
//! * `expiries`: the scans and reads that fill the timers and check them.
//! * `events`: turns changes and expiries into messages.
//! * `invalidations`: reports them to the clients that cache keys, from a watch of its own.

mod flags;
mod timers;

mod events;
mod expiries;
mod invalidations;

use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use prometheus_client::metrics::gauge::Gauge;
use tinykv_client::RawClient;
use tinykv_client::watch::{Watch, WatchError};
use tinykv_command::steps::{Change, NextExpiry, When};
use tinykv_process::process::Stop;
use tinykv_types::reply::Reply;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::clients::Tracking;
use crate::cluster::clock::Clock;
use crate::cluster::refusal::Outcome;
use crate::cluster::{internal, refusal};
use crate::pubsub::{Hub, Reload};
use events::Loss;

pub(crate) use flags::Flags;

/// The name of the setting, and of its record.
pub(crate) const SETTING: &str = "notify-keyspace-events";

/// Interval at which a store with listeners reloads unasked, in case a store failed during `CONFIG SET`.
const RELOAD_INTERVAL: Duration = Duration::from_mins(1);

/// Maximum time that `CONFIG SET` waits for the stores' reloads.
const RELOAD_WAIT_MAX: Duration = Duration::from_secs(30);

/// A `CONFIG` subcommand that needs the stored setting.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ConfigCall {
    /// Returns these settings, with the value of [`SETTING`] filled in.
    Get(Vec<(&'static str, Reply)>),
    Set(Flags),
}

/// The task that serves a store's listeners.
pub(crate) struct Notifier {
    pub(crate) client: RawClient,
    pub(crate) hub: Hub,
    pub(crate) clock: Clock,
    /// The limit for the memory of the timers.
    pub(crate) bytes_max: usize,
    /// The number of timers.
    pub(crate) timer_count: Gauge,
}

/// The delivery of events, while the keys are watched.
type Delivery<'a> = Option<BoxFuture<'a, Loss>>;

impl ConfigCall {
    pub(crate) async fn perform(self, client: &RawClient, hub: &Hub) -> Outcome {
        match self {
            ConfigCall::Get(mut settings) => {
                for (_, value) in settings.iter_mut().filter(|(name, _)| *name == SETTING) {
                    *value = Reply::text(read_flags(client).await?);
                }
                Ok(Reply::record(settings))
            }
            ConfigCall::Set(flags) => {
                let change = Change::Put {
                    payload: flags.to_string().into(),
                    expiry: NextExpiry::Never,
                };
                let name = SETTING.as_bytes();
                let written = internal::write(client, name, When::Always, change).await;
                // An undetermined write may have been applied too.
                let reloaded = hub.reload_everywhere();
                written?;
                match timeout(RELOAD_WAIT_MAX, reloaded).await {
                    Ok(()) => Ok(Reply::OK),
                    Err(_) => Err(Reply::coded_error(
                        "PARTIAL the setting is stored, but not all stores have applied it yet",
                    )),
                }
            }
        }
    }
}

impl Notifier {
    /// Serves the listeners and the tracking connections until `stop` is requested.
    pub(crate) async fn run(self, tracking: &Tracking, stop: Stop) {
        tokio::select! {
            () = self.serve() => {}
            () = self.serve_tracking(tracking).boxed() => {}
            () = stop.requested() => {}
        }
    }

    async fn serve(&self) {
        let (flags, mut delivery) = (watch::Sender::new(Flags::default()), None);
        loop {
            let next = self.hub.next_reload(RELOAD_INTERVAL);
            let reload = self.deliver_during(&mut delivery, next).await;
            let result = self.reload(reload, &flags, &mut delivery).await;
            self.hub.finish_reload(reload, &result);
        }
    }

    /// Applies the stored setting. Closes the listeners if a failure could make them miss an event.
    async fn reload<'a>(
        &'a self,
        reload: Reload,
        flags: &watch::Sender<Flags>,
        delivery: &mut Delivery<'a>,
    ) -> Result<(), Reply> {
        if !reload.has_listeners {
            *delivery = None;
            return Ok(());
        }
        let stored = self
            .deliver_during(delivery, read_flags(&self.client))
            .await;
        if stored.is_err() && reload.follows_change {
            self.hub.close_listeners();
        }
        let stored = stored?;
        flags.send_replace(stored);
        if !stored.is_enabled() {
            *delivery = None;
        } else if delivery.is_none() {
            let opened = self.client.watch(Watch::range("", "").keys_only()).await;
            let watcher = opened
                .map_err(|error| error_reply("keyspace notifications", error))
                .inspect_err(|_| self.hub.close_listeners())?;
            *delivery = Some(self.deliver(watcher, flags.subscribe()).boxed());
        }
        Ok(())
    }

    /// Delivers events until `work` has finished, and returns its result.
    async fn deliver_during<T>(
        &self,
        delivery: &mut Delivery<'_>,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = Box::pin(work);
        tokio::select! {
            result = &mut work => return result,
            Some(loss) = OptionFuture::from(delivery.as_mut()) => {
                tracing::warn!(%loss, "disconnecting the subscribers of keyspace notifications");
            }
        }
        *delivery = None;
        self.hub.close_listeners();
        work.await
    }
}

async fn read_flags(client: &RawClient) -> Result<Flags, Reply> {
    Flags::parse(
        &internal::read(client, SETTING.as_bytes())
            .await?
            .unwrap_or_default(),
    )
}

fn error_reply(feature: &str, error: WatchError) -> Reply {
    match error {
        WatchError::Failed(error) => refusal::from_error(&error),
        other => Reply::error(format!("{feature} need a change feed: {other}")),
    }
}
