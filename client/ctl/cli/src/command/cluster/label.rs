//! `store label`: shows or sets a store's location labels.

use serde::Serialize;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_proto::metapb::StoreLabel;
use tinykv_proto::placement::LabelStoreRequest;

use super::simulate::{Change, forecast};
use crate::store_ref::StoreRef;

/// Flags of `store label`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
The setting location_labels lists the levels, usually zone,rack,host. Placement puts the replicas of a \
region as far apart as the labels allow; the setting isolation_level names the level that two replicas \
must never share. Labels given to a store at its start (--labels) replace those of the same name. \
The label host defaults to the host of the store's advertised address, unless that is loopback.")]
pub(crate) struct Label {
    /// Store id or address
    #[arg(value_name = "STORE", value_parser = StoreRef::parse_nonzero)]
    store: StoreRef,
    /// Labels to set, for example zone=a,host=h1; `rack=` removes a label [default: show the labels]
    #[arg(value_name = "LEVEL=VALUE,…", value_delimiter = ',', value_parser = parse)]
    labels: Vec<(String, String)>,
    /// Only show what would move
    #[arg(long)]
    dry_run: bool,
}

/// The location labels of a store.
#[derive(Clone, Debug, Serialize)]
struct StoreLabels {
    id: u64,
    labels: Vec<String>,
}

pub(crate) fn parse(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((level, value)) if !level.is_empty() => Ok((level.to_owned(), value.to_owned())),
        _ => Err(format!("expected LEVEL=VALUE, not `{text}`")),
    }
}

impl Label {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let id = self.store.id(global).await?;
        let labels = self.labels.into_iter();
        let request = LabelStoreRequest {
            header: None,
            store_id: id,
            labels: labels
                .map(|(key, value)| StoreLabel { key, value })
                .collect(),
        };
        if self.dry_run {
            return forecast(global, Change::Label(request)).await;
        }
        let answer = global.link().call_until_answered(request).await?;
        let labelled = StoreLabels {
            id,
            labels: answer
                .labels
                .iter()
                .map(|label| format!("{}={}", label.key, label.value))
                .collect(),
        };
        let sentence = match &labelled.labels[..] {
            [] => format!("store {id} has no labels"),
            labels => format!("store {id} has the labels {}", labels.join(",")),
        };
        global.show(&labelled, &sentence);
        Ok(())
    }
}
