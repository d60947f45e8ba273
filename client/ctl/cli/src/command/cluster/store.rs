//! `store list | drain | cancel-drain | evict-leader | cancel-evict-leader | label |
//! remove-tombstone`.

use clap::Subcommand;
use serde::Serialize;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};
use tinykv_proto::placement::RemoveTombstonesRequest;

use super::{drain, evict, label};
use crate::status::{Store, fetch_overview};
use crate::store_ref::StoreRef;

#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// List stores with their state, regions, leaders and disk space
    List,
    /// Move all regions off a store and remove it from the cluster permanently
    Drain(drain::Drain),
    /// Cancel the drain of a store
    CancelDrain(drain::CancelDrain),
    /// Move all leaders off a store and keep them off until cancelled; its peers remain
    EvictLeader(evict::EvictLeader),
    /// Allow a store to lead regions again
    CancelEvictLeader(evict::CancelEvictLeader),
    /// Show or set a store's location labels
    Label(label::Label),
    /// Remove tombstone stores from the list; their ids are never reused
    RemoveTombstone {
        /// Store id or address [default: all tombstones]
        #[arg(value_name = "STORE", value_parser = StoreRef::parse_nonzero)]
        id: Option<StoreRef>,
    },
}

/// The ids of the removed tombstone stores.
#[derive(Clone, Debug, Serialize)]
struct RemovedStores {
    removed: Vec<u64>,
}

impl StoreCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            StoreCommand::List => {
                let overview = fetch_overview(&global.link()).await?;
                overview.warn_before(global.output());
                print(global.output(), &overview.stores);
            }
            StoreCommand::Drain(drain) => drain.run(global).await?,
            StoreCommand::CancelDrain(cancel) => cancel.run(global).await?,
            StoreCommand::EvictLeader(evict) => evict.run(global).await?,
            StoreCommand::CancelEvictLeader(cancel) => cancel.run(global).await?,
            StoreCommand::Label(label) => label.run(global).await?,
            StoreCommand::RemoveTombstone { id } => remove_tombstones(global, id).await?,
        }
        Ok(())
    }
}

async fn remove_tombstones(global: &Global, store: Option<StoreRef>) -> Result<(), Failure> {
    let ids = match store {
        Some(store) => store.tombstone_ids(global).await?,
        // The id 0 means all tombstones.
        None => vec![0],
    };
    let mut removed = Vec::new();
    for store_id in ids {
        let request = RemoveTombstonesRequest {
            header: None,
            store_id,
        };
        removed.extend(global.link().call_until_answered(request).await?.store_ids);
    }
    match global.output() {
        Output::Json => output::print_json(&RemovedStores { removed }),
        Output::Table if removed.is_empty() => output::print_line("there are no tombstone stores"),
        Output::Table => {
            for store in removed {
                output::print_line(&format!("removed tombstone store {store}"));
            }
        }
    }
    Ok(())
}

pub(crate) fn print(output: Output, stores: &[Store]) {
    let header = [
        "store",
        "address",
        "state",
        "heartbeat",
        "slow",
        "adds",
        "regions",
        "leaders",
        "live",
        "garbage",
        "log",
        "free",
        "labels",
    ];
    output::list(output, stores, &header, |store| {
        vec![
            store.id.to_string(),
            store.address.clone(),
            store.state.clone(),
            store.silent_ms.map_or("never".to_owned(), |ms| {
                format!("{:.1} s ago", ms as f64 / 1e3)
            }),
            match store.slow_score {
                0 => "-".to_owned(),
                score => score.to_string(),
            },
            store.additions_max.to_string(),
            store.regions.to_string(),
            if store.is_evicted {
                format!("{} (evicted)", store.leaders)
            } else {
                store.leaders.to_string()
            },
            output::format_size(store.live_bytes),
            output::format_size(store.garbage_bytes),
            output::format_size(store.log_bytes),
            output::format_size(store.available_bytes),
            store.labels.join(","),
        ]
    });
}
