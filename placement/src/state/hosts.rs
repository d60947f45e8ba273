//! The default of a store's label `host`, which is the host of its advertised address.
//!
//! The default is derived wherever it is used, and never stored. It thus follows a store to a new
//! address, yields to a label that is set later, and leaves nothing behind for an older release.

use std::net::IpAddr;

use tinykv_keys::cluster_version::DEFAULT_HOST_FROM;

use super::{State, StoreRecord};

/// The level whose label has a default.
pub(crate) const HOST_LEVEL: &str = "host";

impl State {
    /// Returns a store's record with its default label, if `host` is one of the levels.
    pub(crate) fn with_default_host(&self, store: &StoreRecord) -> StoreRecord {
        let mut store = store.clone();
        if self.settings.location_labels.contains(HOST_LEVEL)
            && let Some(host) = host_of(&store.address)
        {
            store.labels.entry(HOST_LEVEL.to_owned()).or_insert(host);
        }
        store
    }

    /// Returns whether some serving stores were given a label on a level, and others were not.
    pub(crate) fn is_partly_labelled(&self) -> bool {
        self.settings.location_labels.iter().any(|level| {
            let has_label = |store: &StoreRecord| store.labels.contains_key(level.name());
            self.serving_stores().any(has_label) && !self.serving_stores().all(has_label)
        })
    }

    /// Returns the serving stores, with the labels by which all members judge a command.
    pub(super) fn labelled_stores(&self) -> Vec<StoreRecord> {
        let stores = self.serving_stores();
        if self.cluster_version >= DEFAULT_HOST_FROM {
            stores.map(|it| self.with_default_host(it)).collect()
        } else {
            stores.cloned().collect()
        }
    }
}

/// Returns the host of `HOST:PORT`. A loopback address has none: stores that reach each other on
/// loopback share a machine, whichever of its many names they use.
fn host_of(address: &str) -> Option<String> {
    let (host, _port) = address.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']', '.']).to_ascii_lowercase();
    match host.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) => (!ip.is_loopback()).then(|| ip.to_string()),
        Err(_) => (host != "localhost" && !host.ends_with(".localhost")).then_some(host),
    }
}

#[cfg(test)]
mod tests {
    use super::host_of;

    #[test]
    fn the_spellings_of_a_host_give_one_label_and_loopback_gives_none() {
        for (address, host) in [
            ("10.0.0.1:20160", Some("10.0.0.1")),
            ("[::ffff:10.0.0.1]:20161", Some("10.0.0.1")),
            ("[FD00:0::1]:20160", Some("fd00::1")),
            ("KV-1.example.:20160", Some("kv-1.example")),
            ("127.0.0.1:20160", None),
            ("127.0.0.2:20160", None),
            ("[::1]:20160", None),
            ("localhost:20160", None),
            ("store-1.localhost:20160", None),
        ] {
            assert_eq!(host_of(address).as_deref(), host, "{address}");
        }
    }
}
