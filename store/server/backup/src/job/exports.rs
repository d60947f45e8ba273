//! The rounds in which the leaders export the ranges that are still missing, one range at a time per
//! store.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use tinykv_proto::backup::ExportRegionRequest;

use super::{Job, ReusableParts, add_skip_hint};
use crate::retry::{RetryPolicy, no_leader};
use crate::{ClusterSnapshot, Error, Region, manifest};

/// Time for which a partial backup waits for unavailable keys. It outlasts an election or a split.
const SKIP_DELAY: Duration = Duration::from_secs(5);

/// A request to export one range of a region.
#[derive(Debug)]
struct Task {
    region: Region,
    request: ExportRegionRequest,
    /// Whether an earlier backup is known to have the range's files.
    is_unchanged: bool,
}

impl Job {
    /// Exports all ranges from the snapshots of `moment`, or each from its own if that has the id 0.
    pub(super) async fn export_all(
        &self,
        moment: &ClusterSnapshot,
        reusable: &ReusableParts,
    ) -> Result<(), Error> {
        let (mut patience, mut skip_at) = (RetryPolicy::default(), None);
        loop {
            let done = self.progress().regions_done;
            let Err(mut error) = self.export_round(moment, reusable).await else {
                return Ok(());
            };
            if !self.is_blocked() {
                skip_at = None;
            } else if !self.request.skips_unavailable {
                add_skip_hint(&mut error);
            } else if self.host.now() >= *skip_at.get_or_insert(self.host.now() + SKIP_DELAY) {
                return Ok(());
            }
            if self.progress().regions_done > done {
                patience = RetryPolicy::default();
            } else {
                self.progress.lock().waits_for = error.to_string();
            }
            patience.wait(&*self.host, error).await?;
        }
    }

    /// Runs one round of exports. Succeeds if no range is missing afterwards.
    async fn export_round(
        &self,
        moment: &ClusterSnapshot,
        reusable: &ReusableParts,
    ) -> Result<(), Error> {
        let tasks = match moment.id {
            0 => self.tasks(&self.host.refresh().await?, moment, reusable),
            _ => self.tasks(&moment.regions, moment, reusable),
        };
        let work = |(store, mut tasks): (u64, VecDeque<Task>)| async move {
            while let Some(task) = next_task(&mut tasks, &moment.pinning_regions(store)) {
                match self.export(&task.region, task.request, reusable).await {
                    // Stop, because this store's remaining tasks may be stale too.
                    Err(error @ Error::Unavailable(_)) => return Ok(Some(error)),
                    exported => exported?,
                }
                moment.finish_region(&task.region);
            }
            Ok::<_, Error>(None)
        };
        let errors = try_join_all(tasks.into_iter().map(work)).await?;
        if !manifest::missing(&self.manifest.lock()).is_empty() {
            return Err(errors
                .into_iter()
                .flatten()
                .next()
                .unwrap_or_else(no_leader));
        }
        Ok(())
    }

    /// Returns whether only unavailable regions keep the backup from making progress.
    pub(super) fn is_blocked(&self) -> bool {
        let is_captured = self.progress.lock().is_captured;
        let (manifest, regions) = (self.manifest.lock(), self.host.regions());
        if manifest.is_one_moment && !is_captured {
            return regions.iter().any(|it| it.is_unavailable);
        }
        let missing = manifest::missing(&manifest);
        let mut available = regions.iter().filter(|it| !it.is_unavailable);
        !regions.is_empty()
            && !missing.is_empty()
            && !available.any(|region| missing.iter().any(|it| it.overlaps(&region.bounds())))
    }

    /// Returns the missing ranges, grouped by the leader's store. Unchanged ones are in front.
    fn tasks(
        &self,
        regions: &[Region],
        moment: &ClusterSnapshot,
        reusable: &ReusableParts,
    ) -> BTreeMap<u64, VecDeque<Task>> {
        let (manifest, mut progress) = (self.manifest.lock(), self.progress.lock());
        (progress.regions, progress.bytes) = (progress.regions_done, progress.bytes_done);
        let (gaps, mut tasks) = (
            manifest::missing(&manifest),
            BTreeMap::<_, VecDeque<_>>::new(),
        );
        for region in regions
            .iter()
            .filter(|it| !(self.request.skips_unavailable && it.is_unavailable))
        {
            for gap in gaps.iter().filter(|gap| gap.overlaps(&region.bounds())) {
                let range = gap.intersection(&region.bounds());
                let start_key = Bytes::copy_from_slice(range.start);
                let end_key = Bytes::copy_from_slice(range.end);
                let previous = reusable.get(&(start_key.clone(), end_key.clone()));
                let previous = previous.and_then(|part| part.stamp);
                let request = ExportRegionRequest {
                    context: region.context(),
                    url: progress.url.clone(),
                    timestamp: manifest.timestamp,
                    start_key,
                    end_key,
                    previous,
                    moment: moment.id,
                    committed: moment.committed.clone(),
                };
                progress.regions += 1;
                progress.bytes += region.size;
                let stamp = moment.stamps.get(&region.meta.id);
                let task = Task {
                    region: region.clone(),
                    request,
                    is_unchanged: previous.is_some() && previous.as_ref() == stamp,
                };
                let queue = tasks.entry(region.leader.store_id).or_default();
                if task.is_unchanged {
                    queue.push_front(task);
                } else {
                    queue.push_back(task);
                }
            }
        }
        tasks
    }

    async fn export(
        &self,
        region: &Region,
        request: ExportRegionRequest,
        reusable: &ReusableParts,
    ) -> Result<(), Error> {
        let previous = reusable.get(&(request.start_key.clone(), request.end_key.clone()));
        let answer = self.host.export_region(region.leader.store_id, request);
        let answer = region.check_response::<ExportRegionRequest>(answer.await?)?;
        for file in answer.part.iter().flat_map(|it| &it.files) {
            self.place.keys().require(
                file.key_id,
                &format!("a file of store {}", region.leader.store_id),
            )?;
        }
        let (mut manifest, mut progress) = (self.manifest.lock(), self.progress.lock());
        progress.regions_unchanged += u64::from(answer.part.is_none());
        let part = answer
            .part
            .or_else(|| previous.cloned())
            .ok_or_else(no_leader)?;
        progress.regions_done += 1;
        progress.bytes_done += region.size;
        progress.keys += part.files.iter().map(|file| file.keys).sum::<u64>();
        progress.written_bytes += answer.written_bytes;
        progress.waits_for.clear();
        manifest.written_bytes += answer.written_bytes;
        manifest.parts.push(part);
        Ok(())
    }
}

/// Removes the task to run next. Unchanged regions come first, because they are released without
/// being read. Then come the `pinning` regions, whose release frees the most space.
fn next_task(tasks: &mut VecDeque<Task>, pinning: &[u64]) -> Option<Task> {
    if tasks.front()?.is_unchanged {
        return tasks.pop_front();
    }
    let position = |id: &u64| tasks.iter().position(|it| it.region.meta.id == *id);
    let at = pinning.iter().find_map(position).unwrap_or(0);
    tasks.remove(at)
}

#[cfg(test)]
mod tests {
    use tinykv_proto::metapb;

    use super::*;

    #[test]
    fn unchanged_regions_come_first_and_then_those_that_pin_most() {
        let task = |id| Task {
            region: Region {
                meta: metapb::Region {
                    id,
                    ..metapb::Region::default()
                },
                leader: metapb::Peer::default(),
                size: 1,
                is_unavailable: false,
            },
            request: ExportRegionRequest::default(),
            is_unchanged: id == 1,
        };
        let mut tasks = (1..=5).map(task).collect();
        let order = std::iter::from_fn(|| next_task(&mut tasks, &[9, 5, 3]));
        assert_eq!(
            Vec::from_iter(order.map(|it| it.region.meta.id)),
            [1, 5, 3, 2, 4]
        );
    }
}
