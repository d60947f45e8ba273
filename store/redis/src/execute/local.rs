//! Answers short reads from this store's own replicas, without a future.
//!
//! This is only a shortcut. A read that cannot be answered here becomes an ordinary call, which
//! routes it, waits and reports errors.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tinykv_client::Expiry;
use tinykv_process::security::Session;
use tinykv_types::commands::key_of_read;
use tinykv_types::reader::ReadCommand;
use tinykv_types::reply::{Protocol, Reply};

use crate::execute::direct::{self, KEYS_AT_ONCE};
use crate::execute::{Executor, access};
use crate::plan::{Call, Job};

/// Reads of raw keys that finish on the calling thread and never block it.
///
/// The results are those of the [`RawClient`](tinykv_client::RawClient) methods with the same names.
/// Only a command checks grants.
pub trait LocalReads: fmt::Debug + Send + Sync {
    /// Returns the value of a key, or `None` if the key does not exist.
    fn get(&self, key: &Bytes, freshness: Freshness) -> Result<Option<Bytes>, WouldWait>;

    /// Returns a key's remaining time to live.
    fn expiry(&self, key: &Bytes, freshness: Freshness) -> Result<Expiry, WouldWait>;

    /// Returns the keys that exist and their values, from one snapshot. Unlike in the client, they
    /// are in the order of `keys`, and a key that is listed twice is returned twice.
    fn batch_get(
        &self,
        keys: &[Bytes],
        freshness: Freshness,
    ) -> Result<Vec<(Bytes, Bytes)>, WouldWait>;

    /// Returns the reply to a command that only reads the region of `home`.
    fn command(
        &self,
        home: &Bytes,
        command: &ReadCommand<'_>,
        freshness: Freshness,
    ) -> Result<Reply, WouldWait>;

    /// Returns the position of this store's replica of a key, if it has one.
    fn position(&self, key: &Bytes) -> Option<ReplicaPosition>;

    /// Waits briefly until the replicas with these keys have all writes from before this call. Returns
    /// the freshness for the reads that had arrived by then.
    fn confirm(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Freshness>;
}

/// The writes that a read must see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// All writes so far.
    Latest,
    /// All writes before a call of [`LocalReads::confirm`], which the number identifies.
    Confirmed(u64),
    /// All writes that are older than this.
    Within(Duration),
}

/// A region, for as long as it keeps its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RegionVersion {
    /// The region's id.
    pub id: u64,
    /// The version of its range.
    pub version: u64,
}

/// A replica's position in its region's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaPosition {
    /// The region.
    pub region: RegionVersion,
    /// An index that all later linearizable reads see, at any replica.
    pub visible: Option<u64>,
    /// An index that no earlier read of this replica has passed.
    pub commit: u64,
}

/// The error of a read that cannot be answered at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WouldWait {
    /// The read may succeed after [`LocalReads::confirm`].
    #[error("the replica is not known to be up to date")]
    Unconfirmed,
    /// For example, this store has no replica, the key is locked, or its block is on the disk.
    #[error("the read needs an ordinary call")]
    NeedsCall,
}

/// Returns the first key of a read that may be answered at once, and `None` for any other call.
pub(crate) fn home_key(call: &Call) -> Option<Bytes> {
    match call {
        Call::Job(job) if let Job::Command(command) = &**job => {
            key_of_read(&command.words, command.database)
                .filter(|_| command.words.len() <= KEYS_AT_ONCE)
        }
        _ => call
            .point_reads()
            .filter(|keys| keys.len() <= KEYS_AT_ONCE)?
            .first()
            .cloned(),
    }
}

impl Executor {
    /// Returns the reply to an authorized call with this [home key](home_key).
    pub(crate) fn read_at_once(
        &self,
        home: &Bytes,
        call: &Call,
        caller: &Session,
        protocol: Protocol,
        freshness: Freshness,
    ) -> Result<Reply, WouldWait> {
        let local = self.local.as_ref();
        let (get, expiry) = (
            || local.get(home, freshness),
            || local.expiry(home, freshness),
        );
        Ok(match call {
            Call::Get(_) => Reply::optional(get()?),
            Call::Length(_) => direct::strlen_reply(get()?),
            Call::GetRange { start, end, .. } => direct::substring(get()?, *start, *end),
            Call::Encoding(_) => direct::encoding_reply(get()?),
            Call::Kind(_) => direct::type_reply(get()?),
            Call::TimeLeft { unit, .. } => direct::ttl_reply(expiry()?, *unit),
            Call::Exists(keys) if keys.len() == 1 => Reply::flag(expiry()? != Expiry::NotFound),
            Call::Exists(keys) => Reply::count(local.batch_get(keys, freshness)?.len() as u64),
            Call::GetMany(keys) => {
                let mut found = local.batch_get(keys, freshness)?.into_iter().peekable();
                let pairs = keys.iter().map(|key| found.next_if(|(it, _)| it == key));
                Reply::Array(pairs.map(|pair| Reply::optional(pair.unzip().1)).collect())
            }
            Call::Job(job) if let Job::Command(command) = &**job => {
                let grants = access::grants(caller).map_err(|_| WouldWait::NeedsCall)?;
                let command = ReadCommand {
                    words: &command.words,
                    database: command.database,
                    protocol,
                    times: self.shared.clock.read(),
                    grants: grants.as_ref(),
                };
                local.command(home, &command, freshness)?
            }
            _ => return Err(WouldWait::NeedsCall),
        })
    }
}
