//! Records requests in their region's traffic statistics.
//!
//! A batch counts as one request per key, because a region split divides it. A scan counts as one
//! request, spanning the lowest to the highest key it found. Several scans in one call also count
//! as one, because a split between them would not make the call cheaper for the client.

use bytes::Bytes;
use tinykv_command::Operation;
use tinykv_command::locking::Locking;
use tinykv_keys::engine;
use tinykv_machine::raw::ranges::Range;
use tinykv_machine::space::Space;
use tinykv_node::regions::traffic::Traffic;
use tinykv_node::regions::traffic::reservoir::Span;

pub(crate) fn on_get(traffic: &Traffic, space: Space, key: &Bytes, value: Option<&Bytes>) {
    let bytes = value.map_or(0, |value| key.len() + value.len());
    traffic.on_read(1, 1, bytes as u64);
    if traffic.is_watched() {
        traffic.sample_with(|| Span::key(&space.engine_key(key)));
    }
}

pub(crate) fn on_batch_get(
    traffic: &Traffic,
    space: Space,
    keys: &[Bytes],
    found: &[(Bytes, Bytes)],
) {
    let count = keys.len() as u64;
    traffic.on_read(count, count, bytes_of(found));
    if traffic.is_watched() {
        traffic.sample(keys.iter().map(|key| Span::key(&space.engine_key(key))));
    }
}

/// Records the pairs of one or several scans, in any order. An empty result causes no load and is
/// not sampled.
pub(crate) fn on_scan(traffic: &Traffic, space: Space, found: &[(Bytes, Bytes)]) {
    traffic.on_read(1, found.len() as u64, bytes_of(found));
    if !traffic.is_watched() {
        return;
    }
    let keys = || found.iter().map(|(key, _)| key);
    if let (Some(first), Some(last)) = (keys().min(), keys().max()) {
        let span = Span::range(&space.engine_key(first), &space.engine_key(last));
        traffic.sample([span]);
    }
}

/// Records a call that read all keys of some ranges and returned an aggregate.
pub(crate) fn on_aggregate(
    traffic: &Traffic,
    space: Space,
    ranges: &[Range],
    keys: u64,
    bytes: u64,
) {
    traffic.on_read(1, keys, bytes);
    if traffic.is_watched() {
        let span = |range: &Range| {
            let last = space.upper_bound(&range.upper);
            Span::range(&space.lower_bound(&range.lower), &last)
        };
        traffic.sample(ranges.iter().map(span));
    }
}

/// Samples the transactional keys that were read.
pub(crate) fn sample_versions<'a>(traffic: &Traffic, keys: impl Iterator<Item = &'a Bytes>) {
    if traffic.is_watched() {
        traffic.sample(keys.map(|key| Span::key(&engine::newest(key))));
    }
}

/// Returns the number of keys that a command writes. Reading them first does not count separately.
pub(crate) fn keys_written(operation: &Operation) -> u64 {
    let keys = match operation {
        Operation::AdvanceTime
        | Operation::RaiseSafePoint(_)
        | Operation::DropBodies(_)
        | Operation::DropPages(_)
        | Operation::Journal(_) => 0,
        Operation::Draft(_) | Operation::Archive(_) => 1,
        Operation::Effects(effects) => effects.changes.len(),
        Operation::Locking(Locking::Prepare(locks) | Locking::PrepareAt(_, locks)) => locks.len(),
        Operation::Locking(_) => 0,
        Operation::BatchPut(writes) => writes.len(),
        Operation::BatchDelete { keys } => keys.len(),
        Operation::Shorthand(update) => update.keys().len(),
        Operation::Put(_)
        | Operation::Delete { .. }
        | Operation::DeleteRange { .. }
        | Operation::Destroy { .. }
        | Operation::Ingest(_)
        | Operation::IngestNew(_)
        | Operation::CompareAndSwap { .. } => 1,
        Operation::Steps(list) => list.steps.len(),
        Operation::Percolator(command) => command.keys().len(),
    };
    keys as u64
}

/// Returns the key spans that a command writes, for sampling.
pub(crate) fn spans_written(operation: &Operation) -> Vec<Span> {
    match operation {
        Operation::DeleteRange { start, end } => vec![Span::range(start, end)],
        Operation::Percolator(command) => {
            let keys = command.keys();
            keys.map(|key| Span::key(&engine::newest(key))).collect()
        }
        Operation::Locking(Locking::Prepare(locks)) => {
            let keys = locks.iter().map(|lock| engine::raw(&lock.key));
            keys.map(|key| Span::key(&key)).collect()
        }
        other => other.raw_keys().iter().map(|key| Span::key(key)).collect(),
    }
}

fn bytes_of(found: &[(Bytes, Bytes)]) -> u64 {
    let bytes = found.iter().map(|(key, value)| key.len() + value.len());
    bytes.sum::<usize>() as u64
}

#[cfg(test)]
mod tests {
    use tinykv_node::regions::traffic::reservoir::{Reservoir, Sample};

    use super::*;
    use tinykv_command::Write;

    fn pair(key: &'static str, value: &'static str) -> (Bytes, Bytes) {
        (Bytes::from(key), Bytes::from(value))
    }

    fn spans(traffic: &Traffic) -> Vec<(String, String)> {
        let samples = traffic.unwatch().expect("watched");
        let shown = |key: &Bytes| key[1..].escape_ascii().to_string();
        let span = |Sample { span, .. }: &Sample| (shown(&span.first), shown(&span.last));
        samples.iter().map(span).collect()
    }

    #[test]
    fn read_traffic_counts_the_returned_keys_and_bytes() {
        let traffic = Traffic::default();
        let key = Bytes::from_static(b"key");
        on_get(
            &traffic,
            Space::Plain,
            &key,
            Some(&Bytes::from_static(b"value")),
        );
        on_get(&traffic, Space::Plain, &key, None);
        let flow = traffic.flow();
        assert_eq!((flow.requests, flow.keys_read, flow.bytes_read), (2, 2, 8));
        let keys = ["a", "b", "c"].map(Bytes::from);
        on_batch_get(&traffic, Space::Plain, &keys, &[pair("a", "1")]);
        on_scan(&traffic, Space::Plain, &[pair("a", "1"), pair("b", "22")]);
        let flow = traffic.flow();
        assert_eq!((flow.requests, flow.keys_read, flow.bytes_read), (6, 7, 15));
        assert_eq!((flow.keys_written, flow.bytes_written), (0, 0));
    }

    #[test]
    fn samples_record_the_key_spans_of_reads_and_writes() {
        let traffic = Traffic::default();
        traffic.watch(Reservoir::new(16, 1));
        on_get(&traffic, Space::Plain, &Bytes::from_static(b"g"), None);
        on_scan(&traffic, Space::Plain, &[pair("d", ""), pair("b", "")]);
        on_scan(&traffic, Space::Plain, &[]);
        let write = |key: &[u8]| Write {
            key: Space::Plain.engine_key(key),
            stored: Bytes::new(),
            ttl_ms: 0,
        };
        let batch = Operation::BatchPut(vec![write(b"x"), write(b"y")]);
        assert_eq!(keys_written(&batch), 2);
        traffic.sample(spans_written(&batch));
        assert_eq!(keys_written(&Operation::AdvanceTime), 0);
        traffic.sample(spans_written(&Operation::AdvanceTime));
        let pair = |first: &str, last: &str| (first.to_owned(), last.to_owned());
        assert_eq!(
            spans(&traffic),
            [
                pair("g", "g"),
                pair("b", "d"),
                pair("x", "x"),
                pair("y", "y")
            ]
        );
    }
}
