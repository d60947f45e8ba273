//! The list of this store's connections, for `CLIENT LIST`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::plan::Session;

/// The open connections, by id.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    open: Mutex<BTreeMap<u64, Client>>,
    last_id: AtomicU64,
}

/// The description of a connection.
#[derive(Debug)]
pub(crate) struct Client {
    address: SocketAddr,
    opened: Instant,
    user: Option<String>,
    pub(crate) is_subscribed: bool,
    /// The formatted fields that commands can change.
    fields: String,
}

impl Clients {
    pub(crate) fn next_id(&self) -> u64 {
        1 + self.last_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn add(&self, session: &Session, address: SocketAddr) {
        let client = Client {
            address,
            opened: Instant::now(),
            user: None,
            is_subscribed: false,
            fields: String::new(),
        };
        self.open.lock().insert(session.id, client);
        self.update(session);
    }

    /// Records the current state of a connection.
    pub(crate) fn update(&self, session: &Session) {
        let [channels, patterns, shards] = session.subscriptions;
        let is_subscribed = session.subscriptions != [0; 3];
        let fields = format!(
            "name={} flags={} db={} sub={channels} psub={patterns} ssub={shards} multi=-1 user={} resp={}",
            String::from_utf8_lossy(&session.name),
            if is_subscribed { 'P' } else { 'N' },
            session.database,
            session.user.as_deref().unwrap_or("default"),
            session.protocol.version(),
        );
        if let Some(client) = self.open.lock().get_mut(&session.id) {
            client.user.clone_from(&session.user);
            (client.is_subscribed, client.fields) = (is_subscribed, fields);
        }
    }

    pub(crate) fn remove(&self, id: u64) {
        self.open.lock().remove(&id);
    }

    /// Returns a line for each wanted connection of the session's own user.
    pub(crate) fn list(
        &self,
        session: &Session,
        is_wanted: impl Fn(u64, &Client) -> bool,
    ) -> String {
        let all = self.open.lock();
        let wanted = all
            .iter()
            .filter(|(id, it)| it.user == session.user && is_wanted(**id, it));
        let lines = wanted.map(|(id, it)| {
            let age = it.opened.elapsed().as_secs();
            format!("id={id} addr={} age={age} {}\n", it.address, it.fields)
        });
        lines.collect()
    }
}
