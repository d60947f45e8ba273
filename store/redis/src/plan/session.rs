//! The state that a connection's commands have set.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::Database;

use super::Protocol;
use super::tracking::TrackingOptions;
use super::transaction::{MultiQueue, WatchedKeys};
use crate::clients::{Client, Clients, Description};
use crate::cluster::clock::Clock;
use crate::cluster::keyspace::Keyspace;
use crate::cluster::scripts::Removal;

/// The state of one connection.
#[derive(Debug, Default)]
pub(crate) struct Session {
    /// The connection id, unique in the cluster.
    pub(crate) id: u64,
    /// The connection's name; empty until the client sets one.
    pub(crate) name: Bytes,
    /// The authenticated user.
    pub(crate) user: Option<String>,
    /// The user's right to remove scripts, as of the latest `SCRIPT` command.
    pub(crate) script_removal: Removal,
    /// Whether the user has all grants, as of the latest `CLIENT` or `MONITOR` command.
    pub(crate) is_administrator: bool,
    pub(crate) is_monitor: bool,
    /// Whether the client has sent `ROLE`, as Sentinel clients do.
    pub(crate) has_asked_role: bool,
    /// Whether the cluster refuses clients, as of the latest command.
    pub(crate) is_closed: bool,
    /// Whether the client has connected to the [discovery port](crate::discovery).
    pub(crate) is_on_discovery_port: bool,
    /// The bound from `CLIENT MAX-STALENESS`; zero for linearizable reads.
    pub(crate) staleness_max: Duration,
    pub(crate) tracking: Option<Box<TrackingOptions>>,
    /// The name and the version of the client's library.
    pub(crate) library: [Bytes; 2],
    /// The most recently requested protocol version.
    pub(crate) protocol: Protocol,
    /// The selected database. Like the name, it changes when the command is queued.
    pub(crate) database: Database,
    /// The number of subscribed channels, patterns and shard channels.
    pub(crate) subscriptions: [usize; 3],
    /// The commands queued since `MULTI`, until `EXEC` or `DISCARD`.
    pub(crate) backlog: Option<MultiQueue>,
    /// The keys watched since the last transaction, if any.
    pub(crate) watched: Option<WatchedKeys>,
    /// The state before an unanswered `EXEC` that changes it. Later commands wait for [`Session::maybe_undo_transaction`].
    pub(crate) pending_undo: Option<Undo>,
    pub(crate) shared: Arc<Shared>,
}

/// The state and settings that all sessions of a store share.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    pub(crate) clients: Clients,
    /// The clock used to convert Unix times.
    pub(crate) clock: Clock,
    pub(crate) refuses_scripts: bool,
    /// Whether the store presents itself as a node of a Redis cluster.
    pub(crate) is_cluster_mode: bool,
    /// Maximum encoded size of a transaction's commands.
    pub(crate) transaction_bytes_max: usize,
    /// Maximum number of arguments in a command or a transaction, including the names.
    pub(crate) arguments_max: usize,
}

/// The state to restore if a transaction does not run.
#[derive(Debug)]
pub(crate) struct Undo {
    pub(super) database: Database,
    pub(super) name: Bytes,
    pub(super) has_run: Arc<OnceLock<()>>,
}

impl Session {
    /// Returns whether commands are being queued.
    pub(crate) fn is_queueing(&self) -> bool {
        self.backlog.is_some()
    }

    /// Returns whether a login would be executed rather than refused.
    pub(crate) fn may_log_in(&self) -> bool {
        !self.is_queueing() && !self.is_in_subscriber_mode()
    }

    /// Returns the memory used by the queued commands and the watched keys.
    pub(crate) fn bytes(&self) -> usize {
        self.backlog.as_ref().map_or(0, MultiQueue::bytes)
            + self.watched.as_ref().map_or(0, |it| it.0.lock().bytes)
    }

    /// Marks the open transaction, if any, as failed after a rejected command, so that `EXEC`
    /// discards it.
    pub(crate) fn abort_transaction(&mut self) {
        self.backlog.iter_mut().for_each(MultiQueue::mark_aborted);
    }

    /// Undoes the changes of the last transaction unless it has run.
    pub(crate) fn maybe_undo_transaction(&mut self) {
        if let Some(undo) = self.pending_undo.take() {
            if undo.has_run.get().is_none() {
                (self.database, self.name) = (undo.database, undo.name);
            }
            self.publish();
        }
    }

    pub(crate) fn user_name(&self) -> &str {
        self.user.as_deref().unwrap_or("default")
    }

    /// Returns another connection to this store, if it has the same user.
    pub(crate) fn own_connection(&self, id: u64) -> Option<Arc<Client>> {
        self.shared
            .clients
            .get(id)
            .filter(|it| it.description.lock().user == self.user_name())
    }

    pub(crate) fn stop_tracking(&mut self) {
        self.tracking = None;
        self.shared.clients.tracking.remove(self.id);
    }

    /// Updates the connection's entry in `CLIENT LIST`.
    pub(crate) fn publish(&self) {
        let Some(client) = self.shared.clients.get(self.id) else {
            return;
        };
        let [channels, patterns, shards] = self.subscriptions;
        let [library, version] = self
            .library
            .each_ref()
            .map(|it| String::from_utf8_lossy(it));
        let flags = [
            (self.is_monitor, 'O'),
            (self.subscriptions != [0; 3], 'P'),
            (self.tracking.is_some(), 't'),
        ];
        *client.description.lock() = Description {
            name: self.name.clone(),
            user: self.user_name().to_owned(),
            flags: flags
                .iter()
                .filter_map(|(is, flag)| is.then_some(flag))
                .collect(),
            fields: format!(
                "db={} sub={channels} psub={patterns} ssub={shards} multi=-1 resp={} lib-name={library} lib-ver={version}",
                self.database,
                self.protocol.version(),
            ),
        };
    }

    /// Returns whether pushes look like replies, so that most commands are refused.
    pub(super) fn is_in_subscriber_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions != [0; 3]
    }

    /// Returns the keys that the connection sees.
    pub(crate) fn keyspace(&self) -> Keyspace {
        Keyspace::Database(self.database)
    }
}
