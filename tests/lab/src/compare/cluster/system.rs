//! The interface of the systems under comparison.

use bytes::Bytes;
use clap::ValueEnum;
use serde::{Serialize, Serializer};

/// A combination of system and client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SystemKind {
    /// Three stores, through TinyKV's client
    Tinykv,
    /// Three etcd members
    Etcd,
    /// Three stores, through TiKV's Rust client
    TikvClient,
    /// Three stores, through the Redis port of the first, whichever store leads a key
    Resp,
    /// Three stores, through the Redis port of a store that leads all keys
    RespLocal,
    /// One Redis server
    Redis,
    /// One Valkey server
    Valkey,
    /// One Kvrocks server
    Kvrocks,
    /// Three stores that each lead one region, through TinyKV's client
    #[value(name = "regions-3")]
    Regions3,
    /// Three stores that lead 1,000 regions together, through TinyKV's client
    #[value(name = "regions-1000")]
    Regions1000,
}

impl SystemKind {
    /// Returns the name in tables and in the ledger.
    pub(crate) fn title(self) -> &'static str {
        match self {
            SystemKind::Tinykv => "TinyKV",
            SystemKind::Etcd => "etcd",
            SystemKind::TikvClient => "TinyKV by tikv-client",
            SystemKind::Resp => "TinyKV by Redis's protocol",
            SystemKind::RespLocal => "TinyKV by Redis's protocol at the leader",
            SystemKind::Redis => "Redis",
            SystemKind::Valkey => "Valkey",
            SystemKind::Kvrocks => "Kvrocks",
            SystemKind::Regions3 => "TinyKV in 3 regions",
            SystemKind::Regions1000 => "TinyKV in 1,000 regions",
        }
    }
}

impl Serialize for SystemKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.title())
    }
}

/// A running system, accessed through one kind of client. Dropping it kills its processes and
/// removes its data.
pub(super) trait System {
    /// Whether keys can be read in order.
    const IS_ORDERED: bool;
    /// Whether the transactional workloads run on this system.
    const IS_TRANSACTIONAL: bool = false;
    /// The client type, which makes one call at a time.
    type Caller: Caller;

    /// Creates a new caller.
    async fn caller(&self) -> Result<Self::Caller, String>;

    /// Returns the address for Redis's protocol, if the callers use that protocol.
    fn resp_address(&self) -> Option<&str> {
        None
    }

    /// Preloads the keys for the transactional workloads, and splits them into two halves at
    /// `middle`.
    async fn begin_transactions(
        &self,
        _pairs: &[(Bytes, Bytes)],
        _middle: &str,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Returns the ids of the processes that hold data.
    fn processes(&self) -> Vec<u32>;

    /// Returns the logs of the processes, for error messages.
    fn logs(&self) -> String;
}

/// A client that makes one call at a time. Any failure ends the comparison.
pub(super) trait Caller: Send + 'static {
    /// Writes many keys in as few calls as possible.
    fn fill(
        &mut self,
        pairs: Vec<(Bytes, Bytes)>,
    ) -> impl Future<Output = Result<(), String>> + Send;

    /// Writes a key.
    fn put(&mut self, key: Bytes, value: Bytes) -> impl Future<Output = Result<(), String>> + Send;

    /// Reads the latest value of a key and returns its length.
    fn get(&mut self, key: Bytes) -> impl Future<Output = Result<Option<usize>, String>> + Send;

    /// Reads up to `limit` pairs in the range `from..to` and returns their number.
    fn scan(
        &mut self,
        from: Bytes,
        to: Bytes,
        limit: u32,
    ) -> impl Future<Output = Result<usize, String>> + Send;

    /// Writes a key in a transaction.
    fn commit(
        &mut self,
        _key: Bytes,
        _value: Bytes,
    ) -> impl Future<Output = Result<(), String>> + Send {
        async { Err("there are no transactions".to_owned()) }
    }

    /// Atomically swaps the values of two keys, retrying on conflicts.
    fn exchange(&mut self, _keys: [Bytes; 2]) -> impl Future<Output = Result<(), String>> + Send {
        async { Err("there are no transactions".to_owned()) }
    }
}
