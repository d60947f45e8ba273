//! The keys that a client has to drop from its cache.

use bytes::{BufMut, Bytes, BytesMut};
use tinykv_keys::Database;
use tinykv_types::reply::{Protocol, Reply};

/// Maximum size of a connection's unsent keys. Beyond it, the client's whole cache is invalidated.
const BYTES_MAX: usize = 64 << 10;

/// Some raw keys, or all.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Invalidation {
    pub(crate) keys: Vec<Bytes>,
    bytes: usize,
    is_total: bool,
}

/// The queues of a connection's invalidations.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Inbox {
    /// Those of the keys that the connection tracks.
    Own = 0,
    /// Those that other connections redirect to it.
    Redirected = 1,
}

impl Invalidation {
    pub(crate) const ALL: Invalidation = Invalidation {
        keys: Vec::new(),
        bytes: 0,
        is_total: true,
    };

    pub(super) fn of(key: Bytes) -> Invalidation {
        Invalidation {
            bytes: size_of::<Bytes>() + key.len(),
            keys: vec![key],
            is_total: false,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.is_total
    }

    pub(super) fn add(&mut self, other: Invalidation) {
        self.keys.extend(other.keys);
        self.bytes += other.bytes;
        if self.is_total || other.is_total || self.bytes > BYTES_MAX {
            *self = Invalidation::ALL;
        }
    }

    /// Appends a push, or in RESP2 a message of the channel for invalidations.
    pub(crate) fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        out.put_slice(match protocol {
            Protocol::Resp2 => b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n",
            Protocol::Resp3 => b">2\r\n$10\r\ninvalidate\r\n",
        });
        let names = self
            .keys
            .iter()
            .filter_map(|key| Some(key.slice_ref(Database::of(key)?.1)));
        let keys = if self.is_total {
            Reply::Null
        } else {
            Reply::strings(names.collect())
        };
        keys.encode(protocol, out);
    }
}
