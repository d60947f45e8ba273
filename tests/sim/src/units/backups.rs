//! Exports regions while units run, and restores their collections under new keys (B2).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::TryFutureExt;
use tinykv_backup::{Location, file};
use tinykv_client::retry::{Access, Failure};
use tinykv_client::wire::Ask;
use tinykv_keys::{Bounds, KeyView};
use tinykv_machine::probe;
use tinykv_proto::backup::{Cursor, ExportRegionRequest, Family, File, RestoreFileRequest};
use tinykv_types::portable::{Chunk, Element};

use super::Application;
use super::commands::{KEYS, VOLATILE_KEYS};
use super::history::Operation;
use super::relay::BREAK_ONE_IN;
use crate::client::Asked;
use crate::transactions::text;

/// Time limit of one call.
const TIME_MAX: Duration = Duration::from_secs(1);

impl Application {
    pub(super) async fn take_backups(&self, place: Location) {
        place.claim(1).await.expect("it is empty");
        while !self.net.is_closing() {
            let _may_fail = self
                .back_up(&place, self.pick(&["fields", "log", "queue"]))
                .await;
            self.pause(1_500).await;
        }
    }

    /// Records the export of a key's region as one unit that reads it. Volatile keys are left out, because
    /// a backup may hold what has expired.
    async fn back_up(&self, place: &Location, key: &'static str) -> Option<()> {
        let (timestamp, begin) = (self.net.timestamp().await, self.net.now());
        let request = ExportRegionRequest {
            timestamp,
            ..Default::default()
        };
        let part = self.call_for_backup(key.into(), request).await?.part?;
        let bounds = Bounds::new(&part.start_key, &part.end_key);
        let keys = KEYS
            .iter()
            .filter(|it| bounds.contains_raw(it.as_bytes()) && !VOLATILE_KEYS.contains(it));
        let mut contents = BTreeMap::from_iter(keys.map(|it| (it.as_bytes(), Vec::new())));
        let mut holder = None;
        for described in &part.files {
            let bytes = place.read_file(described).await.expect("it was written");
            let blocks = file::verified_blocks(described, bytes, place.keys())
                .expect("it is plain")
                .expect("it is whole");
            for pair in blocks
                .iter()
                .flat_map(|it| file::decode_pairs(it).expect("it is whole"))
            {
                match (contents.get_mut(&pair.key[..]), described.family()) {
                    (Some(words), Family::Collections) => {
                        words.extend(elements(&pair.value));
                        holder = holder.or((pair.key == key).then_some(described));
                    }
                    (Some(words), _) => words.push(text(&pair.value)),
                    (None, _) => {}
                }
            }
        }
        self.state().history.record(Operation {
            commands: contents
                .keys()
                .map(|it| format!("EXPORT {}", it.escape_ascii()))
                .collect(),
            replies: Some(contents.values().map(|it| it.join(" ")).collect()),
            begin,
            end: self.net.now(),
            follows: false,
        });
        self.restore(holder?, key).await
    }

    /// Sends a request to a raw key's leader. Its errors have the bounds of transactional keys, which must
    /// stay out of the cache of raw routes.
    async fn call_for_backup<R>(&self, key: Bytes, request: R) -> Option<R::Response>
    where
        R: Ask + Clone + Into<Asked> + Send + 'static,
    {
        let without_routes = |failure| match failure {
            Failure::EpochNotMatch { .. } => Failure::EpochNotMatch {
                current: Vec::new(),
            },
            other => other,
        };
        let attempt = move |target| {
            self.send_copy(target, request.clone(), BREAK_ONE_IN)
                .map_err(without_routes)
        };
        self.net
            .retry(Access::Read, KeyView::Raw, key, TIME_MAX, attempt)
            .await
            .ok()
    }

    /// Restores a collection of one chunk, and compares the result with the file.
    async fn restore(&self, file: &File, key: &'static str) -> Option<()> {
        let copy = Bytes::from(format!("t/{}", self.value()));
        let cursor = Cursor {
            key: copy.clone(),
            ..Cursor::default()
        };
        let request = |writes| RestoreFileRequest {
            file: Some(file.clone()),
            prefix: key.into(),
            new_prefix: copy.clone(),
            start_key: file::encode_cursor(Family::Collections, &cursor),
            writes,
            keeps_values: self.net.chance(2),
            ..Default::default()
        };
        self.call_for_backup(copy.clone(), request(true)).await?;
        let tally = self
            .call_for_backup(copy.clone(), request(false))
            .await?
            .tally?;
        assert!(tally.equal == 1, "B2: {key} was restored as {tally:?}");
        probe::hit("collection_restored");
        Some(())
    }
}

/// Returns a chunk's elements as the model exports them.
fn elements(encoded: &Bytes) -> Vec<String> {
    let chunk = Chunk::decode(encoded).expect("it is whole");
    let mut words = Vec::from_iter(chunk.elements.iter().map(|element| match element {
        Element::Item(value) => text(value),
        Element::Field { name, value, .. } => format!("{} {}", text(name), text(value)),
        Element::Scored { member, score } => format!("{score:02} {}", text(member)),
        other => panic!("no command writes {other:?}"),
    }));
    if !matches!(chunk.elements[..], [Element::Item(_), ..]) {
        words.sort();
    }
    words
}
