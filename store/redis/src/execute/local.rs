//! Answers short reads from this store's own replicas, without a future.
//!
//! This is only a shortcut. A read that cannot be answered here becomes an ordinary call, which
//! routes it, waits and reports errors.

mod moment;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tinykv_client::Expiry;
use tinykv_command::stamp::Stamp;
use tinykv_command::value::PlacementTime;
use tinykv_mutants::{Mutant, planted};
use tinykv_process::security::Session;
use tinykv_types::commands::key_of_read;
use tinykv_types::reader::ReadCommand;
use tinykv_types::reply::{Protocol, Reply};

use crate::execute::{Executor, access, direct};
use crate::plan::{Call, Job};

pub(crate) use moment::Moment;

/// Maximum number of keys of an `MGET` or `EXISTS` that is answered at once.
const KEYS_MAX: usize = 1_024;

/// Maximum number of words of another command that is.
const WORDS_MAX: usize = 64;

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

    /// Returns the number of leading keys that lie in the region of the first, or 0 if this store has no
    /// replica of it.
    fn count_in_region(&self, keys: &[Bytes]) -> usize;

    /// Returns a stamp of the present state of all replicas.
    fn stamp(&self) -> Stamp;

    /// Returns whether these keys of one region are known to be unchanged on this store since `stamp`. A value
    /// that has expired after the region's `time` has changed.
    fn are_unchanged(&self, keys: &[Bytes], stamp: Stamp, time: PlacementTime) -> bool;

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
    /// A time that the region has reached.
    pub time: PlacementTime,
}

/// The error of a read that cannot be answered at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WouldWait {
    /// The read may succeed after [`LocalReads::confirm`].
    #[error("the replica is not known to be up to date")]
    Unconfirmed,
    /// A write has come between the reads of several regions. They may succeed when they are repeated.
    #[error("a key has changed during the read")]
    Changed,
    /// For example, this store has no replica, the key is locked, or its block is on the disk.
    #[error("the read needs an ordinary call")]
    NeedsCall,
}

/// The conditions of a read that is answered at once.
pub(crate) struct LocalRead<'a> {
    pub(crate) caller: &'a Session,
    pub(crate) protocol: Protocol,
    pub(crate) freshness: Freshness,
    /// The moment that precedes the confirmation in `freshness`, if one was taken.
    pub(crate) moment: Option<&'a Moment>,
    /// Maximum size of the values from several regions.
    pub(crate) bytes_max: usize,
}

/// Returns the first key of a read that may be answered at once, and `None` for any other call.
pub(crate) fn home_key(call: &Call) -> Option<Bytes> {
    match call {
        Call::Job(job) if let Job::Command(command) = &**job => {
            key_of_read(&command.words, command.database)
                .filter(|_| command.words.len() <= WORDS_MAX)
        }
        _ => call
            .point_reads()
            .filter(|keys| keys.len() <= KEYS_MAX)?
            .first()
            .cloned(),
    }
}

/// Splits sorted keys by region. A key of which this store has no replica is a part of its own.
pub(crate) fn parts<'a>(
    local: &'a dyn LocalReads,
    mut keys: &'a [Bytes],
) -> impl Iterator<Item = &'a [Bytes]> {
    std::iter::from_fn(move || keys.split_off(..local.count_in_region(keys).max(1)))
}

impl Executor {
    /// Returns the reply to an authorized call with this [home key](home_key).
    pub(crate) fn read_at_once(
        &self,
        home: &Bytes,
        call: &Call,
        read: &LocalRead<'_>,
    ) -> Result<Reply, WouldWait> {
        let (local, freshness) = (self.local.as_ref(), read.freshness);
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
            Call::Exists(keys) => {
                Reply::count(get_many(local, keys, read)?.iter().flatten().count() as u64)
            }
            Call::GetMany(keys) => {
                let values = get_many(local, keys, read)?.into_iter();
                Reply::Array(values.map(Reply::optional).collect())
            }
            Call::Job(job) if let Job::Command(command) = &**job => {
                let grants = access::grants(read.caller).map_err(|_| WouldWait::NeedsCall)?;
                let command = ReadCommand {
                    words: &command.words,
                    database: command.database,
                    protocol: read.protocol,
                    times: self.shared.clock.read(),
                    grants: grants.as_ref(),
                };
                local.command(home, &command, freshness)?
            }
            _ => return Err(WouldWait::NeedsCall),
        })
    }
}

/// Returns the value that each key had at one moment.
fn get_many(
    local: &dyn LocalReads,
    keys: &[Bytes],
    read: &LocalRead<'_>,
) -> Result<Vec<Option<Bytes>>, WouldWait> {
    match local.count_in_region(keys) {
        0 => Err(WouldWait::NeedsCall),
        count if count == keys.len() => {
            let mut found = local
                .batch_get(keys, read.freshness)?
                .into_iter()
                .peekable();
            let pairs = keys.iter().map(|key| found.next_if(|(it, _)| it == key));
            Ok(pairs.map(|pair| pair.unzip().1).collect())
        }
        _ => get_across_regions(local, keys, read),
    }
}

/// Reads the keys region by region, and checks that each part has the state of the same moment.
fn get_across_regions(
    local: &dyn LocalReads,
    keys: &[Bytes],
    read: &LocalRead<'_>,
) -> Result<Vec<Option<Bytes>>, WouldWait> {
    let mut sorted = keys.to_vec();
    sorted.sort_unstable();
    let parts = Vec::from_iter(parts(local, &sorted));
    let own_moment;
    let (moment, freshness) = match read.moment {
        Some(moment) => (moment, read.freshness),
        // Replicas that lag by different times have no state in common, so no bound on staleness applies.
        None => {
            own_moment = Moment::new(local, parts.iter().map(|part| &part[0]));
            (&own_moment, Freshness::Latest)
        }
    };
    let (mut found, mut bytes) = (Vec::with_capacity(keys.len()), 0);
    for part in parts {
        let pairs = local.batch_get(part, freshness)?;
        if !moment.is_current(local, &part[0], part) && !planted(Mutant::ReadsUnvalidated) {
            return Err(WouldWait::Changed);
        }
        bytes += pairs.iter().map(|(_, value)| value.len()).sum::<usize>();
        if bytes > read.bytes_max {
            return Err(WouldWait::NeedsCall);
        }
        found.extend(pairs);
    }
    let value_of = |key: &Bytes| {
        let at = found.binary_search_by(|(it, _)| it.cmp(key)).ok()?;
        Some(found[at].1.clone())
    };
    Ok(keys.iter().map(value_of).collect())
}
