//! Takes backups while units run, and restores their collections under new keys (B2).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_backup::{Location, Pass, Restore, manifest};
use tinykv_keys::Bounds;
use tinykv_machine::probe;
use tinykv_proto::backup::{Family, Manifest, Part};
use tinykv_types::portable::{Chunk, Element};

use super::Application;
use super::commands::{KEYS, VOLATILE_KEYS};
use super::history::Operation;
use crate::transactions::{BackupHost, text};

impl Application {
    pub(super) async fn take_backups(&self, place: Location) {
        let host = BackupHost::new(Arc::clone(&self.net), place);
        while !self.net.is_closing() {
            if let Some(backup) = self.back_up_under_writes(&host).await {
                for part in &backup.parts {
                    self.record_export(&host, part).await;
                }
                let key = self.pick(&["fields", "log", "queue"]);
                let _may_fail = self.restore(&host, &backup, key).await;
            }
            self.pause(1_500).await;
        }
    }

    /// Records the export of a range as one unit that reads it. Volatile keys are left out, because a
    /// backup may hold what has expired.
    async fn record_export(&self, host: &BackupHost, part: &Part) {
        let bounds = Bounds::new(&part.start_key, &part.end_key);
        let keys = KEYS
            .iter()
            .filter(|it| bounds.contains_raw(it.as_bytes()) && !VOLATILE_KEYS.contains(it));
        let mut contents = BTreeMap::from_iter(keys.map(|it| (it.as_bytes(), Vec::new())));
        if contents.is_empty() {
            return;
        }
        for described in &part.files {
            for pair in host.pairs(described).await {
                match (contents.get_mut(&pair.key[..]), described.family()) {
                    (Some(words), Family::Collections) => words.extend(elements(&pair.value)),
                    (Some(words), _) => words.push(text(&pair.value)),
                    (None, _) => {}
                }
            }
        }
        let [begin, end] = host.window(part);
        self.state().history.record(Operation {
            commands: contents
                .keys()
                .map(|it| format!("EXPORT {}", it.escape_ascii()))
                .collect(),
            replies: Some(contents.values().map(|it| it.join(" ")).collect()),
            begin,
            end,
            follows: false,
        });
    }

    /// Restores a collection of one chunk, and compares the result with the backup.
    async fn restore(&self, host: &BackupHost, backup: &Manifest, key: &'static str) -> Option<()> {
        let mut has_collection = false;
        for file in manifest::files(backup).filter(|it| it.family() == Family::Collections) {
            has_collection |= host.pairs(file).await.iter().any(|it| it.key == key);
        }
        has_collection.then_some(())?;
        let restore = Restore {
            cluster: host,
            place: &host.place,
            nearby: &host.place,
            manifest: backup,
            prefix: key.into(),
            new_prefix: format!("t/{}", self.value()).into(),
        };
        let pass = if self.net.chance(2) {
            Pass::Write
        } else {
            Pass::Add
        };
        let passes = async {
            restore.run(pass, |_, _| {}).await?;
            restore.run(Pass::Compare, |_, _| {}).await
        };
        let tally = host.until_crash(Box::pin(passes)).await?;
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
