//! Applies segments to the standby regions that a store leads.
//!
//! Each region gets the writes within its range, from its own position on. One without any is not woken.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use tinykv_backup::Error;
use tinykv_command::archive::{Action, ArchiveState, EngineWrite, Mode, ReplayPosition, Series};
use tinykv_keys::engine;
use tinykv_machine::{archive, space};
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::{ArchiveRequest, ArchiveResponse, Replay, Segment};
use tinykv_replica::KeyRange;

use super::download::SegmentReader;
use super::{ArchiveService, LedRegion, TIME_MAX, busy, malformed, watermarks};
use crate::context::background::published_state;
use crate::serve::ServeError;

/// Maximum size of the segments whose writes are proposed together, unless there is only one.
const PROPOSED_BYTES_MAX: u32 = 2 << 20;

/// Maximum size of a request's prefixes. Their routes take about twenty times as much.
const PREFIXES_BYTES_MAX: usize = 2 << 20;

/// The bits of a position that hold a segment's index.
const INDEX_BITS: u32 = 26;

/// The wanted engine ranges in order, each with the index of its region.
struct Routes(Vec<(KeyRange, usize)>);

/// A region during a call.
struct Receiver {
    led: LedRegion,
    /// The writes that are not proposed yet, and the position of their last segment.
    pending: (Vec<EngineWrite>, ReplayPosition),
    outcome: Result<(), ServeError>,
}

impl ArchiveService {
    pub(super) async fn replay(
        &self,
        request: &ArchiveRequest,
        replay: Replay,
    ) -> Result<ArchiveResponse, ServeError> {
        let sizes = (replay.prefixes.iter()).map(|it| size_of::<Bytes>() + it.len());
        if sizes.sum::<usize>() > PREFIXES_BYTES_MAX {
            let sentence = format!("the prefixes take more than {PREFIXES_BYTES_MAX} bytes");
            return Err(Error::Refused(sentence).into());
        }
        let (series, mut receivers) = (Series(request.series), Vec::new());
        for led in self.led_regions(&request.spans) {
            let outcome = self.check_standby(&led, series).await?;
            receivers.push(Receiver {
                led,
                pending: Default::default(),
                outcome,
            });
        }
        let routes = Arc::new(Routes::new(&receivers, &replay.prefixes));
        let is_wanted = |segment: &&Segment| {
            let spans = segment.spans.iter();
            let mut routes = spans.flat_map(|it| routes.overlapping(&it.start, &it.end));
            routes.any(|(_, at)| receivers[*at].lacks(segment))
        };
        let wanted = Vec::from_iter(replay.segments.iter().filter(is_wanted));
        if !wanted.is_empty() {
            let archive = self.open(&request.url).await?;
            let mut reader = SegmentReader::new(self, &archive, &replay.base, &wanted);
            let mut bytes = 0;
            for segment in &wanted {
                let text = reader.read(segment).await?;
                if replay.only_checks {
                    continue;
                }
                if bytes + segment.len > PROPOSED_BYTES_MAX {
                    self.propose_pending(&mut receivers, series, &replay).await;
                    bytes = 0;
                }
                bytes += segment.len;
                let routes = Arc::clone(&routes);
                for (at, writes) in self.on_pool(move || routes.divide(text)).await? {
                    if receivers[at].lacks(segment) {
                        receivers[at].pending.0.extend(writes);
                        receivers[at].pending.1 = position(segment);
                    }
                }
                // The caller sends the rest to the regions' new leaders.
                if receivers.iter().all(|it| it.outcome.is_err()) {
                    break;
                }
            }
            if !replay.only_checks {
                self.propose_pending(&mut receivers, series, &replay).await;
                self.files.lock().clear();
            }
        }
        let mut response = ArchiveResponse::default();
        receivers
            .into_iter()
            .for_each(|it| it.led.report(it.outcome, &mut response));
        Ok(response)
    }

    /// Fails if a region has left the standby's series. The inner error means that its state is unknown.
    async fn check_standby(
        &self,
        led: &LedRegion,
        series: Series,
    ) -> Result<Result<(), ServeError>, Error> {
        let follows = |it: ArchiveState| (it.series, it.mode) == (series, Mode::Standby);
        if follows(led.state) {
            return Ok(Ok(()));
        }
        let confirmed = self.read_index(&led.target, self.deadline(TIME_MAX)).await;
        match confirmed.and_then(|()| self.check_local_leader(&led.target)) {
            Ok(entry) if !follows(published_state(&entry).archive) => Err(Error::Refused(format!(
                "region {} may have lost writes: `standby reload` loads it again",
                led.region.id
            ))),
            _ => Ok(Err(busy("its leader is changing"))),
        }
    }

    async fn propose_pending(&self, receivers: &mut [Receiver], series: Series, replay: &Replay) {
        let mut proposals = Vec::new();
        for receiver in receivers.iter_mut().filter(|it| !it.pending.0.is_empty()) {
            let (writes, to) = take(&mut receiver.pending);
            let from = std::mem::replace(&mut receiver.led.state.replayed, to);
            let action = Action::Replay {
                from,
                to,
                watermarks: watermarks(replay.watermarks),
                writes,
            };
            proposals.push(async move {
                let is_applied = self.propose(&receiver.led, series, action).await;
                receiver.outcome =
                    is_applied.and_then(|it| it.ok_or_else(|| busy("another call is replaying")));
            });
        }
        join_all(proposals).await;
    }
}

impl Receiver {
    fn lacks(&self, segment: &Segment) -> bool {
        self.outcome.is_ok()
            && (self.led.state.replayed < position(segment) || planted(Mutant::ReplayRepeated))
    }
}

impl Routes {
    fn new(receivers: &[Receiver], prefixes: &[Bytes]) -> Routes {
        let mut prefixes = prefixes.to_vec();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        prefixes.resize(prefixes.len().max(1), Bytes::new());
        let wanted = Vec::from_iter(
            prefixes
                .iter()
                .flat_map(|it| engine::prefix_ranges(it))
                .map(space::key_range),
        );
        let mut routes = Vec::new();
        for (at, receiver) in receivers
            .iter()
            .enumerate()
            .filter(|(_, it)| it.outcome.is_ok())
        {
            for own in archive::archived_ranges(&space::bounds(&receiver.led.region)) {
                let overlapping = wanted
                    .iter()
                    .filter(|it| it.start < own.end && own.start < it.end);
                routes.extend(overlapping.map(|it| (clip(&own, &it.start, &it.end), at)));
            }
        }
        routes.sort_unstable_by(|one, other| one.0.start.cmp(&other.0.start));
        Routes(routes)
    }

    fn overlapping(&self, start: &[u8], end: &[u8]) -> &[(KeyRange, usize)] {
        let later = &self.0[self.0.partition_point(|it| it.0.end <= start)..];
        &later[..later.partition_point(|it| it.0.start < end)]
    }

    /// Returns the writes of a segment by region.
    fn divide(&self, text: Bytes) -> Result<BTreeMap<usize, Vec<EngineWrite>>, ServeError> {
        let mut divided = BTreeMap::<usize, Vec<EngineWrite>>::new();
        let mut writes = EngineWrite::decode_all(text).map_err(|_| malformed())?;
        if planted(Mutant::ReplayLosesWrite) {
            writes.pop();
        }
        for write in writes {
            match &write {
                EngineWrite::Put(key, _) | EngineWrite::Delete(key) => {
                    let route = self.0.get(self.0.partition_point(|it| it.0.end <= key));
                    if let Some((_, at)) = route.filter(|it| it.0.start <= key) {
                        divided.entry(*at).or_default().push(write);
                    }
                }
                EngineWrite::DeleteRange(start, end) => {
                    for (range, at) in self.overlapping(start, end) {
                        let KeyRange { start, end } = clip(range, start, end);
                        let part = if planted(Mutant::ReplayNotClipped) {
                            write.clone()
                        } else {
                            EngineWrite::DeleteRange(start, end)
                        };
                        divided.entry(*at).or_default().push(part);
                    }
                }
                EngineWrite::Table(_) => return Err(malformed()),
            }
        }
        Ok(divided)
    }
}

fn position(segment: &Segment) -> ReplayPosition {
    ReplayPosition(segment.batch << INDEX_BITS | (u64::from(segment.index) + 1))
}

fn clip(range: &KeyRange, start: &Bytes, end: &Bytes) -> KeyRange {
    KeyRange {
        start: start.max(&range.start).clone(),
        end: end.min(&range.end).clone(),
    }
}
