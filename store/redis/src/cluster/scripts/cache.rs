//! A store's bounded cache of script texts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_types::script::ScriptId;

/// Maximum number of cached scripts.
const SCRIPTS_MAX: usize = 4_096;

/// Maximum total size of the cached texts.
const BYTES_MAX: usize = 16 << 20;

/// Maximum number of scripts that one connection pins.
const PINS_MAX: usize = 256;

/// At the limits, the least recently used scripts are evicted, and pinned ones last.
#[derive(Debug, Default)]
pub(super) struct Cache {
    entries: BTreeMap<ScriptId, Entry>,
    bytes: usize,
    /// The number of accesses so far.
    accesses: u64,
}

#[derive(Debug)]
struct Entry {
    text: Bytes,
    /// The value of [`Cache::accesses`] at the last use.
    used: u64,
    /// Shared with the connections that pin the script.
    pin: Arc<()>,
}

/// The scripts that an open connection has sent. Some clients send a text only once per connection.
#[derive(Debug, Default)]
pub(crate) struct Pins(Mutex<BTreeMap<ScriptId, Arc<()>>>);

impl Cache {
    pub(super) fn get(&mut self, id: ScriptId) -> Option<Bytes> {
        let entry = self.entries.get_mut(&id)?;
        self.accesses += 1;
        entry.used = self.accesses;
        Some(entry.text.clone())
    }

    pub(super) fn insert(&mut self, id: ScriptId, text: &Bytes, pins: &Pins) {
        if !self.entries.contains_key(&id) {
            self.bytes += text.len();
            self.make_room();
        }
        self.accesses += 1;
        let entry = self.entries.entry(id).or_insert_with(|| Entry {
            text: Bytes::copy_from_slice(text),
            used: self.accesses,
            pin: Arc::default(),
        });
        let mut pins = pins.0.lock();
        if pins.len() < PINS_MAX || pins.contains_key(&id) {
            pins.insert(id, Arc::clone(&entry.pin));
        }
    }

    fn make_room(&mut self) {
        let rank = |entry: &Entry| (Arc::strong_count(&entry.pin) > 1, entry.used);
        while (self.entries.len() >= SCRIPTS_MAX || self.bytes > BYTES_MAX)
            && let Some((&id, entry)) = self.entries.iter().min_by_key(|(_, it)| rank(it))
        {
            self.bytes -= entry.text.len();
            self.entries.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pinned_script_stays_until_its_connection_closes() {
        let (mut cache, pins) = (Cache::default(), Pins::default());
        let (pinned, text) = (ScriptId([0; 20]), Bytes::from(vec![0; BYTES_MAX / 4]));
        cache.insert(pinned, &text, &pins);
        for number in 1..9 {
            cache.insert(ScriptId([number; 20]), &text, &Pins::default());
        }
        let cached = |cache: &Cache| Vec::from_iter(cache.entries.keys().map(|id| id.0[0]));
        assert_eq!(cached(&cache), [0, 6, 7, 8]);
        drop(pins);
        cache.insert(ScriptId([9; 20]), &text, &Pins::default());
        assert_eq!(cached(&cache), [6, 7, 8, 9]);
    }
}
