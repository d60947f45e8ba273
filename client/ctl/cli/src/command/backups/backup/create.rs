//! `backup create`. The backup itself runs on a store.

use serde_json::json;
use tinykv_backup::{Cluster, Keys, Location};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{format_count, format_size};
use tinykv_proto::backup::StartRequest;
use tinykv_records::text::KeyRange;
use tokio::time::Instant;

use super::super::encryption::KeyIds;
use super::contents::{Choices, Contents};
use super::follow::{Backup, Goal};
use super::{Url, describe_missing};

#[derive(Debug, clap::Args)]
pub(crate) struct Create {
    #[command(flatten)]
    place: Url,
    #[command(flatten)]
    contents: Contents,
    /// Leave out the keys whose region has no majority or no good replica, and name them; implies --per-region
    #[arg(long, conflicts_with = "one_moment")]
    skip_unavailable: bool,
    /// Wait until the backup is complete, and show the progress (the default)
    #[arg(long)]
    wait: bool,
    /// Return once the moment is fixed; the backup can still fail, or start again from a later moment
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
}

impl Create {
    pub(super) async fn run(self, global: &Global) -> Result<(), Failure> {
        let url = Location::parse_url(&self.place.url)?;
        let (cluster, choices) = (
            Cluster::new(global.link()),
            self.contents.choices(Choices::default()),
        );
        let request = StartRequest {
            url,
            key_id: Keys::load()?.first_id(),
            skips_unavailable: self.skip_unavailable,
            is_per_region: choices.is_per_region || self.skip_unavailable,
            without_users: choices.without_users,
            without_settings: choices.without_settings,
            ..StartRequest::default()
        };
        let goal = match (self.no_wait, request.is_per_region) {
            (false, _) => Goal::Complete,
            (true, false) => Goal::Captured,
            (true, true) => Goal::Started,
        };
        let began = Instant::now();
        let backup = Backup::run(&cluster, &request, goal, global.timeout).await?;
        let keys = KeyIds::of([backup.progress.key_id]);
        if self.no_wait {
            show_start(&backup, &request, &keys, global);
        } else {
            show_outcome(&backup, &keys, began.elapsed().as_secs_f64(), global);
        }
        Ok(())
    }
}

fn show_start(backup: &Backup, request: &StartRequest, keys: &KeyIds, global: &Global) {
    let (store, id, url) = (backup.store, &backup.progress.id, &request.url);
    let caution = if request.is_per_region {
        "it reads each region later, so it may have writes from after this command"
    } else {
        "if a store restarts or lacks space, it starts again with a later moment and a new id"
    };
    global.show(
        &json!({"id": id, "url": url, "store_id": store, "key_ids": keys}),
        &format!(
            "store {store} has begun backup {id}, {keys}; `backup list {url}` shows it once it is \
             complete\n{caution}"
        ),
    );
}

fn show_outcome(backup: &Backup, keys: &KeyIds, seconds: f64, global: &Global) {
    let done = &backup.progress;
    let missing: Vec<_> = done
        .missing
        .iter()
        .map(|it| KeyRange::new(&it.start_key, &it.end_key))
        .collect();
    let outcome = json!({
        "missing": missing,
        "id": done.id, "url": done.url, "store_id": backup.store, "keys": done.keys, "regions": done.regions,
        "regions_unchanged": done.regions_unchanged, "written_bytes": done.written_bytes,
        "pause_us": done.pause_us, "seconds": seconds, "key_ids": keys,
        "lost_moments": done.lost_moments, "pinned_bytes_max": done.pinned_bytes_max,
    });
    let sentence = format!(
        "backup {} is {}: {} in {} regions, {} of them unchanged; wrote {} in \
         {seconds:.1} s, {keys}{}",
        done.id,
        if missing.is_empty() {
            "complete"
        } else {
            "partial"
        },
        format_count(done.keys, "key"),
        done.regions,
        done.regions_unchanged,
        format_size(done.written_bytes),
        describe_missing(&missing)
    );
    global.show(&outcome, &sentence);
}
