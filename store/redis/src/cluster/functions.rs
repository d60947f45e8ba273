//! Stores the libraries of Lua functions in the cluster.
//!
//! They are raw keys under [`Database::FUNCTIONS`], so backups, exports and grants cover them. One key holds
//! the record of all libraries, and another repeats its checksum. Each use reads the short checksum, and the
//! record only if the cached one has another. A store therefore notices a restore like any other change.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_client::{RawClient, Scope};
use tinykv_command::steps::{Change, Expected, NextExpiry, Step, StepList, StepsOutcome, When};
use tinykv_command::value::StoredValue;
use tinykv_keys::Database;
use tinykv_types::functions::{Libraries, Usage, checksum, usage};
use tinykv_types::reply::Reply;
use tokio::sync::Semaphore;

use crate::cluster::refusal::{error_reply, from_steps_error};

/// Maximum number of attempts to change libraries that other stores are changing.
const ATTEMPTS_MAX: usize = 16;

/// The access to the libraries of a cluster whose version is at least 7.
#[derive(Debug)]
pub struct FunctionStore {
    client: RawClient,
    /// The record that was last read: its checksum, unless it was missing, and its libraries.
    cached: Mutex<(Option<Bytes>, Arc<Libraries>)>,
    /// Admits one renewal of the cache at a time, because the record may be large.
    renewals: Semaphore,
    /// Admits one command at a time, which bounds the memory and the threads of loads.
    commands: Semaphore,
}

impl FunctionStore {
    /// Creates an access with the grants of the client's credentials.
    pub fn new(client: RawClient) -> FunctionStore {
        FunctionStore {
            client,
            cached: Mutex::default(),
            renewals: Semaphore::new(1),
            commands: Semaphore::new(1),
        }
    }

    /// Returns the current libraries.
    ///
    /// # Errors
    /// Returns an error reply if they are unavailable or damaged.
    pub async fn libraries(&self) -> Result<Arc<Libraries>, Reply> {
        let [record_key, checksum_key] = keys();
        let current = self.client.get(checksum_key).await.map_err(error_reply)?;
        let find_cached = || {
            let (checksum, libraries) = &*self.cached.lock();
            (*checksum == current).then(|| Arc::clone(libraries))
        };
        if let Some(libraries) = find_cached() {
            return Ok(libraries);
        }
        let _permit = self.renewals.acquire().await;
        if let Some(libraries) = find_cached() {
            return Ok(libraries);
        }
        let record = self.client.get(record_key).await.map_err(error_reply)?;
        let libraries = decode(record.as_ref())?;
        *self.cached.lock() = (record.as_ref().map(checksum), Arc::clone(&libraries));
        Ok(libraries)
    }

    /// Executes the words of a `FUNCTION` command, and returns its reply.
    ///
    /// # Errors
    /// Returns an error reply. Nothing has changed unless its code is `UNDETERMINED`.
    pub async fn execute(&self, words: Vec<Bytes>) -> Result<Reply, Reply> {
        let usage = usage(&words);
        // Commands fail together if the region is unavailable, instead of waiting for it in turn.
        let libraries = match usage {
            Usage::Flush => Arc::default(),
            _ => self.libraries().await?,
        };
        let _permit = self.commands.acquire().await;
        if !usage.writes() {
            return Ok(evaluate(libraries, words).await?.0);
        }
        for _ in 0..ATTEMPTS_MAX {
            let pairs = self.client.get_many(keys()).await.map_err(error_reply)?;
            let find = |key| Some(pairs.iter().find(|pair| pair.0 == key)?.1.clone());
            let [record, old_checksum] = keys().map(find);
            // A flush also removes a damaged record.
            let libraries = decode(record.as_ref().filter(|_| usage != Usage::Flush))?;
            let (reply, libraries) = evaluate(libraries, words.clone()).await?;
            let next = libraries.encode();
            // Many applications load the same library at every start.
            let is_unchanged = next == record && next.as_ref().map(checksum) == old_checksum;
            if is_unchanged || self.replace(old_checksum, next).await? {
                return Ok(reply);
            }
        }
        Err(Reply::coded_error(
            "TRYAGAIN other clients keep changing the libraries",
        ))
    }

    /// Writes or removes both keys atomically. Returns `false` if the checksum is no longer the old one.
    async fn replace(
        &self,
        old_checksum: Option<Bytes>,
        record: Option<Bytes>,
    ) -> Result<bool, Reply> {
        let [record_key, checksum_key] = keys();
        let expected = vec![Expected {
            key: checksum_key.clone(),
            value: old_checksum.map(|payload| StoredValue {
                collection: None,
                paged: None,
                expires_at: None,
                payload,
            }),
        }];
        let step = |key, value: Option<Bytes>| Step {
            key,
            when: When::Always,
            change: value.map_or(Change::Remove, |payload| Change::Put {
                payload,
                expiry: NextExpiry::Never,
            }),
            returns_payload: false,
        };
        let steps = vec![
            step(checksum_key, record.as_ref().map(checksum)),
            step(record_key, record),
        ];
        let outcome = self
            .client
            .steps(StepList { expected, steps }, Scope::AnyRegions);
        match outcome.await.map_err(from_steps_error)? {
            StepsOutcome::Done(_) => Ok(true),
            StepsOutcome::Unexpected => Ok(false),
            StepsOutcome::TooLong => Err(Reply::error("the libraries are too large for one write")),
        }
    }
}

/// Returns the libraries that a cluster without any would refuse, with their errors. This runs their code.
pub fn find_refused(texts: &[Bytes]) -> Vec<(&Bytes, Reply)> {
    let (mut libraries, mut refused) = (Libraries::default(), Vec::new());
    for text in texts {
        match libraries.execute(
            &["FUNCTION".into(), "LOAD".into(), text.clone()],
            tinykv_lua::load_library,
        ) {
            Ok((_, more)) => libraries = more,
            Err(error) => refused.push((text, error)),
        }
    }
    refused
}

/// Returns the raw keys of the record and of its checksum. A restore writes them in this order.
pub(crate) fn keys() -> [Bytes; 2] {
    ["code", "sum"].map(|name| [Database::FUNCTIONS, name.as_bytes()].concat().into())
}

fn decode(record: Option<&Bytes>) -> Result<Arc<Libraries>, Reply> {
    let libraries = record.map_or_else(|| Some(Libraries::default()), Libraries::decode);
    libraries.map(Arc::new).ok_or_else(|| {
        Reply::error("the stored libraries are damaged; run FUNCTION FLUSH, and load them again")
    })
}

async fn evaluate(
    libraries: Arc<Libraries>,
    words: Vec<Bytes>,
) -> Result<(Reply, Libraries), Reply> {
    let task =
        tokio::task::spawn_blocking(move || libraries.execute(&words, tinykv_lua::load_library));
    task.await.map_err(|it| Reply::error(it.to_string()))?
}
