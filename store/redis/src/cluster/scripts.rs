//! The texts of the scripts that clients can run by digest.
//!
//! `EVAL` adds a script to this store's `cache`. `SCRIPT LOAD` also writes it to the cluster (`stored`),
//! where every store finds it. Only a script that compiles is kept.

mod cache;
mod stored;

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_client::RawClient;
use tinykv_types::reply::Reply;
use tinykv_types::script::ScriptId;
use tokio::sync::Semaphore;

use crate::cluster::refusal::Outcome;
use crate::pubsub::Hub;
use cache::Cache;

pub(crate) use cache::Pins;

/// Maximum number of scripts that are compiled at the same time.
const COMPILERS_MAX: usize = 2;

/// A `SCRIPT` subcommand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ScriptCall {
    Load(Bytes, Removal),
    /// A malformed digest is `None`.
    Exists(Vec<Option<ScriptId>>),
    Flush,
}

/// Whether a caller may remove scripts, by a flush or by a load beyond the limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Removal {
    #[default]
    Allowed,
    Forbidden,
}

/// A store's access to script texts. Clones share the cache.
#[derive(Clone, Debug)]
pub(crate) struct ScriptStore {
    client: RawClient,
    cache: Arc<Mutex<Cache>>,
    compilers: Arc<Semaphore>,
}

impl ScriptStore {
    pub(crate) fn new(client: RawClient) -> ScriptStore {
        ScriptStore {
            client,
            cache: Arc::default(),
            compilers: Arc::new(Semaphore::new(COMPILERS_MAX)),
        }
    }

    pub(crate) async fn perform(&self, call: ScriptCall, hub: &Hub) -> Outcome {
        match call {
            ScriptCall::Load(text, removal) => {
                let id = tinykv_lua::script_id(&text);
                self.add(id, &text, &Pins::default()).await?;
                stored::add(&self.client, id, text, removal).await?;
                Ok(Reply::text(id))
            }
            ScriptCall::Exists(ids) => {
                let mut replies = Vec::with_capacity(ids.len());
                for id in ids {
                    replies.push(Reply::flag(match id {
                        Some(id) => self.find(id).await?.is_some(),
                        None => false,
                    }));
                }
                Ok(Reply::Array(replies))
            }
            ScriptCall::Flush => {
                stored::clear(&self.client).await?;
                hub.flush_scripts().await;
                Ok(Reply::OK)
            }
        }
    }

    /// Caches a script, or returns the error of its compilation.
    pub(crate) async fn add(&self, id: ScriptId, text: &Bytes, pins: &Pins) -> Result<(), Reply> {
        let is_known = self.cache.lock().get(id).is_some();
        if !is_known {
            let _permit = self.compilers.acquire().await;
            let text = text.clone();
            let checked = tokio::task::spawn_blocking(move || tinykv_lua::check(&text)).await;
            checked
                .map_err(|error| Reply::error(error.to_string()))?
                .map_err(Reply::coded_error)?;
        }
        self.cache.lock().insert(id, text, pins);
        Ok(())
    }

    /// Returns a script's text, from the cache or from the cluster.
    pub(crate) async fn find(&self, id: ScriptId) -> Result<Option<Bytes>, Reply> {
        let cached = self.cache.lock().get(id);
        if cached.is_some() {
            return Ok(cached);
        }
        let text = Box::pin(stored::find(&self.client, id)).await?;
        Ok(text.inspect(|text| self.cache.lock().insert(id, text, &Pins::default())))
    }

    /// Returns a function that empties this store's cache.
    pub(crate) fn flusher(&self) -> impl Fn() + Send + Sync + use<> {
        let cache = Arc::clone(&self.cache);
        move || *cache.lock() = Cache::default()
    }
}

/// Returns the error for an unknown digest.
pub(crate) fn no_script() -> Reply {
    Reply::coded_error("NOSCRIPT No matching script. Please use EVAL.")
}
