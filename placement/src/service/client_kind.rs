//! Detects the kind of client, which determines the key encoding of region bounds in responses
//! (WIRE 1).
//!
//! TinyKV's clients state their kind in metadata, and stores in the request header. For other
//! clients, an empty key or one that is not a valid encoding indicates a raw client without a
//! keyspace. Its connection then stays raw, even for lookups without a key. Known limitation: such
//! a raw client is misclassified if its first lookup on a connection uses a key that happens to be
//! a valid encoding.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use parking_lot::Mutex;
use tinykv_keys::{KeyView, memcomparable};
use tinykv_proto::{KEY_VIEW_ENCODED, KEY_VIEW_METADATA, KEY_VIEW_RAW, pdpb};
use tonic::Request;

/// Maximum number of raw connections tracked. At the limit, the least recently used is evicted.
const CONNECTIONS_MAX: usize = 16_384;

/// The remote addresses of the connections that have been identified as raw clients.
#[derive(Debug, Default)]
pub(super) struct ClientKinds {
    raw: Mutex<RawConnections>,
}

#[derive(Debug, Default)]
struct RawConnections {
    /// Number of lookups so far, used as the clock for LRU eviction.
    count: u64,
    last_heard: BTreeMap<SocketAddr, u64>,
}

/// The information about a client that is available before its first message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    /// The kind that the client states in its metadata.
    declared: Option<KeyView>,
    address: Option<SocketAddr>,
}

impl Caller {
    pub(super) fn of<T>(request: &Request<T>) -> Caller {
        let metadata = request.metadata().get(KEY_VIEW_METADATA);
        let named = match metadata.and_then(|value| value.to_str().ok()) {
            Some(KEY_VIEW_RAW) => Some(KeyView::Raw),
            Some(KEY_VIEW_ENCODED) => Some(KeyView::Encoded),
            _ => None,
        };
        Caller {
            declared: named,
            address: request.remote_addr(),
        }
    }
}

impl ClientKinds {
    /// Returns the key encoding for a call's response. `key` is a key from the request, if it has
    /// one.
    pub(super) fn key_view(
        &self,
        caller: Caller,
        header: Option<&pdpb::RequestHeader>,
        key: Option<&[u8]>,
    ) -> KeyView {
        match caller.declared {
            Some(key_view) => key_view,
            None if header.is_some_and(|header| header.sender_incarnation != 0) => KeyView::Stored,
            None => self.guess(caller.address, key),
        }
    }

    fn guess(&self, connection: Option<SocketAddr>, key: Option<&[u8]>) -> KeyView {
        let raw_key = key.is_some_and(|key| !memcomparable::is_encoding(key));
        let Some(connection) = connection else {
            return if raw_key {
                KeyView::Raw
            } else {
                KeyView::Encoded
            };
        };
        let mut raw = self.raw.lock();
        raw.count += 1;
        if !raw_key && !raw.last_heard.contains_key(&connection) {
            return KeyView::Encoded;
        }
        let count = raw.count;
        raw.last_heard.insert(connection, count);
        if raw.last_heard.len() > CONNECTIONS_MAX {
            let oldest = raw.last_heard.iter().min_by_key(|(_, heard)| **heard);
            if let Some(oldest) = oldest.map(|(address, _)| *address) {
                raw.last_heard.remove(&oldest);
            }
        }
        KeyView::Raw
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(port: u16) -> Option<SocketAddr> {
        Some(SocketAddr::from(([127, 0, 0, 1], port)))
    }

    #[test]
    fn a_connection_stays_raw_after_its_first_raw_key() {
        let kinds = ClientKinds::default();
        let encoded = memcomparable::encode(b"k");
        assert_eq!(kinds.guess(connection(1), Some(&encoded)), KeyView::Encoded);
        assert_eq!(kinds.guess(connection(1), Some(b"plain")), KeyView::Raw);
        assert_eq!(kinds.guess(connection(1), Some(&encoded)), KeyView::Raw);
        assert_eq!(kinds.guess(connection(1), None), KeyView::Raw);
        assert_eq!(kinds.guess(connection(2), None), KeyView::Encoded);
        assert_eq!(kinds.guess(connection(2), Some(b"")), KeyView::Raw);
        assert_eq!(kinds.guess(None, Some(b"plain")), KeyView::Raw);
        assert_eq!(kinds.guess(None, Some(&encoded)), KeyView::Encoded);
    }

    #[test]
    fn metadata_or_a_store_header_selects_the_key_view() {
        let kinds = ClientKinds::default();
        let mut request = Request::new(());
        let store = pdpb::RequestHeader {
            sender_incarnation: 5,
            ..pdpb::RequestHeader::default()
        };
        assert_eq!(
            kinds.key_view(Caller::of(&request), Some(&store), Some(b"")),
            KeyView::Stored
        );
        for (said, expected) in [
            (KEY_VIEW_RAW, KeyView::Raw),
            (KEY_VIEW_ENCODED, KeyView::Encoded),
        ] {
            let value = said.parse().expect("ascii");
            request.metadata_mut().insert(KEY_VIEW_METADATA, value);
            assert_eq!(
                kinds.key_view(Caller::of(&request), Some(&store), None),
                expected
            );
        }
    }

    #[test]
    fn the_number_of_tracked_connections_is_bounded() {
        let kinds = ClientKinds::default();
        for address in 0..=u32::try_from(CONNECTIONS_MAX).expect("small") {
            let address = SocketAddr::from((address.to_be_bytes(), 1));
            kinds.guess(Some(address), Some(b"plain"));
        }
        assert_eq!(kinds.raw.lock().last_heard.len(), CONNECTIONS_MAX);
        let first = Some(SocketAddr::from(([0, 0, 0, 0], 1)));
        assert_eq!(kinds.guess(first, None), KeyView::Encoded);
    }
}
