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
use crate::region_ref::{KindArgs, RegionRef};
use crate::status::fetch_overview;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TimelineCommand {
    /// Show elections, epochs, refusals and snapshots, oldest first
    Region {
        /// Region id, or a key in the region
        id: RegionRef,
        #[command(flatten)]
        kind: KindArgs,
    },
}

impl TimelineCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let TimelineCommand::Region { id, kind } = self;
        let ids = kind.finder(global).await?.ids_to_show(&id).await?;
        let all = processes::list_all(
            &fetch_overview(&global.link()).await?,
            &global.credentials,
            global.call_timeout(),
        );
        let ask = async |store: &Process| {
            let mut events = Vec::new();
            for &region_id in &ids {
                let mut client = ProcessClient::new(store.channel.clone());
                let answer = client.timeline(TimelineRequest { region_id }).await;
                for mut event in store.unpack_response(answer)?.events {
                    if ids.len() > 1 {
                        event.text = format!("region {region_id}: {}", event.text);
                    }
                    events.push(event);
                }
            }
            Ok::<_, Failure>(events)
        };
        let mut events = Vec::new();
        let mut left_out = Vec::new();
        for answer in join_all(all.iter().filter(|it| it.store.is_some()).map(ask)).await {
            match answer {
                Err(Failure::Unreachable(sentence)) => {
                    left_out.push(format!("{sentence}, and is left out"));
                }
                answer => events.extend(answer?),
            }
        }
        let completeness = if left_out.is_empty() {
            Ok(())
        } else {
            Err(Failure::Unreachable(left_out.join("\n")))
        };
        if events.is_empty() {
            completeness?;
            let ids = Vec::from_iter(ids.iter().map(u64::to_string)).join(" or ");
            return Err(Failure::Refused(format!(
                "no store has events of region {ids}; see `region list`"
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
