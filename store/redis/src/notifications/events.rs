//! Turns the changes and expiries of raw keys into messages for this store's listeners.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures::future::OptionFuture;
use tinykv_client::watch::{Change, ChangeKind, WatchError, Watcher};
use tinykv_command::value::PlacementTime;
use tinykv_keys::Database;
use tokio::sync::watch;
use tokio::task::coop::consume_budget;

use super::expiries::{Expiries, add_duration};
use super::timers::Timers;
use super::{Flags, Notifier};
use crate::pubsub::{KEYEVENT_PREFIX, KEYSPACE_PREFIX};

const EXPIRED: &str = "expired";

/// The reason that listeners have missed events.
#[derive(Debug, thiserror::Error)]
pub(super) enum Loss {
    /// The watch has ended.
    #[error(transparent)]
    Feed(WatchError),
    /// The timers need more than this many bytes.
    #[error("the keys that expire during one scan take more than {0} bytes; raise --memory")]
    Timers(usize),
}

impl Notifier {
    /// Delivers the events that the setting selects, until one is lost.
    pub(super) async fn deliver(
        &self,
        mut watcher: Watcher,
        mut setting: watch::Receiver<Flags>,
    ) -> Loss {
        let mut expiries = None;
        loop {
            let flags = *setting.borrow_and_update();
            if flags.selects(EXPIRED) {
                match expiries
                    .get_or_insert_with(|| Expiries::new(self))
                    .advance(&mut watcher)
                {
                    Ok(keys) => keys.iter().for_each(|key| self.notify(flags, EXPIRED, key)),
                    Err(loss) => return loss,
                }
            } else {
                expiries = None;
            }
            let takes_changes = expiries
                .as_ref()
                .is_none_or(|it| it.timers.can_accept_changes());
            // A batch must not be handled under a setting that is older than its writes.
            let batch = tokio::select! {
                biased;
                Ok(()) = setting.changed() => continue,
                Some(()) = OptionFuture::from(expiries.as_mut().map(Expiries::wait)) => continue,
                batch = watcher.next(), if takes_changes => batch,
            };
            let changes = match batch {
                Ok(batch) => batch.changes,
                Err(error) => return Loss::Feed(error),
            };
            for change in changes {
                if expiries
                    .as_mut()
                    .is_some_and(|it| update_timers(&mut it.timers, &change))
                {
                    self.notify(flags, EXPIRED, &change.key);
                }
                events_of(&change).for_each(|event| self.notify(flags, event, &change.key));
                consume_budget().await;
            }
        }
    }

    fn notify(&self, flags: Flags, event: &str, raw_key: &Bytes) {
        let Some((database, key)) = Database::of(raw_key).filter(|_| flags.selects(event)) else {
            return;
        };
        let send = |prefix: &str, name: &[u8], payload: &[u8]| {
            let channel = [format!("{prefix}{database}__:").as_bytes(), name].concat();
            self.hub.notify(&channel, payload, raw_key);
        };
        if flags.has_keyspace() {
            send(KEYSPACE_PREFIX, key, event.as_bytes());
        }
        if flags.has_keyevent() {
            send(KEYEVENT_PREFIX, event.as_bytes(), key);
        }
    }
}

/// Returns the events of a change. As in Redis, a flush has none.
fn events_of(change: &Change) -> impl Iterator<Item = &str> {
    let implied: &[&str] = match change.kind {
        _ if change.events().next().is_some() => &[],
        ChangeKind::Put {
            expires_at: None, ..
        } => &["set"],
        ChangeKind::Put { .. } => &["set", "expire"],
        ChangeKind::Delete => &["del"],
        _ => &[],
    };
    change.events().chain(implied.iter().copied())
}

/// Passes a change to the timers. Returns whether it replaced a value that had expired.
pub(super) fn update_timers(timers: &mut Timers, change: &Change) -> bool {
    let convert = |time: SystemTime| {
        add_duration(
            PlacementTime(0),
            time.duration_since(UNIX_EPOCH).unwrap_or_default(),
        )
    };
    let expires_at = match &change.kind {
        ChangeKind::Put { expires_at, .. } | ChangeKind::Collection { expires_at, .. } => {
            *expires_at
        }
        ChangeKind::DeleteRange { end } => {
            timers.on_range_delete(&change.key, end);
            return false;
        }
        _ => None,
    };
    let applied_at = change.applied_at.map(convert).unwrap_or_default();
    timers.on_change(&change.key, expires_at.map(convert), applied_at)
}
