//! `timeline`: merges the events of all stores into one list. Events are sorted by age, so clock
//! skew between stores does not matter.

use std::cmp::Reverse;

use futures::future::join_all;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, format_duration};
use tinykv_proto::explain::TimelineRequest;
use tinykv_proto::explain::process_client::ProcessClient;

use crate::processes::{self, Process};
use crate::region_ref::RegionRef;
use crate::status::fetch_overview;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TimelineCommand {
    /// Show elections, epochs, refusals and snapshots, oldest first
    Region {
        /// Region id, or a key in the region
        id: RegionRef,
    },
}

impl TimelineCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let TimelineCommand::Region { id } = self;
        let id = id.id(global).await?;
        let all = processes::list_all(
            &fetch_overview(&global.link()).await?,
            &global.credentials,
            global.call_timeout(),
        );
        let ask = async |store: &Process| {
            store.unpack_response(
                ProcessClient::new(store.channel.clone())
                    .timeline(TimelineRequest { region_id: id })
                    .await,
            )
        };
        let mut events = Vec::new();
        let mut left_out = Vec::new();
        for answer in join_all(all.iter().filter(|it| it.store.is_some()).map(ask)).await {
            match answer {
                Err(Failure::Unreachable(sentence)) => {
                    left_out.push(format!("{sentence}, and is left out"));
                }
                answer => events.extend(answer?.events),
            }
        }
        let completeness = if left_out.is_empty() {
            Ok(())
        } else {
            Err(Failure::Unreachable(left_out.join("\n")))
        };
        if events.is_empty() {
            completeness?;
            return Err(Failure::Refused(format!(
                "no store has events of region {id}; see `region list`"
            )));
        }
        events.sort_by_key(|event| Reverse(event.age_ms));
        output::list(
            global.output(),
            &events,
            &["ago", "store", "event", "what happened"],
            |it| {
                let ago = if it.age_ms < 600_000 {
                    format!("{:.3}s", it.age_ms as f64 / 1e3)
                } else {
                    format_duration(it.age_ms)
                };
                let text = if it.times > 1 {
                    format!("{} ({} times)", it.text, it.times)
                } else {
                    it.text.clone()
                };
                vec![ago, it.store_id.to_string(), it.kind.clone(), text]
            },
        );
        completeness
    }
}
