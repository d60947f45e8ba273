//! Calls over many keys or regions, executed as several single-region calls.

use std::time::Duration;

use futures::stream::{self, StreamExt, TryStreamExt};

use super::{Driver, Rpc};
use crate::ReadFrom;
use crate::batch::{Item, Parts, part_len};
use crate::error::Error;
use crate::range::Visit;
use crate::retry::Target;
use crate::routing::Point;

/// Maximum number of a batch's parts in flight.
pub(crate) const PARTS_AT_ONCE: usize = 8;

/// Number of keys that one round of look-ups samples from each run of keys without a route.
const SAMPLE_KEYS: usize = 8;

/// Maximum number of a batch's look-ups in flight.
const LOOKUPS_AT_ONCE: usize = 64;

impl Driver {
    /// Makes the next call of a visit.
    pub(crate) async fn visit_next<V>(
        &self,
        from: ReadFrom,
        visit: &mut V,
        deadline: Duration,
    ) -> Result<(), Error>
    where
        V: Visit<Request: Rpc> + Send + Sync,
    {
        let Some(point) = visit.point() else {
            return Ok(());
        };
        let request = |target: &Target| visit.request(&target.route);
        let (response, route) = self.call_from(from, point, deadline, request).await?;
        visit.on_answer(&route, response);
        Ok(())
    }

    /// Splits sorted items into groups that each fit into one request, using the current routes.
    pub(crate) async fn group<'a, T: Item>(
        &self,
        items: &'a [T],
        deadline: Duration,
    ) -> Result<Vec<&'a [T]>, Error> {
        let mut groups = Vec::new();
        let mut rest = items;
        while let Some(first) = rest.first() {
            let point = Point::At(first.key().clone());
            // The first region is looked up alone, because many batches have no other.
            if !groups.is_empty() && !self.has_route(&point) {
                Box::pin(self.locate_all(rest, deadline)).await?;
            }
            let route = self.locate(point, deadline).await?;
            let (group, after) = rest.split_at(part_len(rest, &route).max(1));
            groups.push(group);
            rest = after;
        }
        Ok(groups)
    }

    /// Caches the routes of sorted items in a few rounds of concurrent look-ups. A round trip for each
    /// region would use up the deadline of a distant client.
    async fn locate_all<T: Item>(&self, items: &[T], deadline: Duration) -> Result<(), Error> {
        let mut runs = vec![items];
        while !runs.is_empty() {
            let lookups: Vec<_> = runs
                .iter()
                .flat_map(|run| run.chunks(run.len().div_ceil(SAMPLE_KEYS)))
                .map(|run| self.skip_first_region(run, deadline))
                .collect();
            runs = stream::iter(lookups)
                .buffer_unordered(LOOKUPS_AT_ONCE)
                .try_collect()
                .await?;
            runs.retain(|run| !run.is_empty());
        }
        Ok(())
    }

    /// Locates the first of the sorted items, and returns the items after its region.
    async fn skip_first_region<'a, T: Item>(
        &self,
        items: &'a [T],
        deadline: Duration,
    ) -> Result<&'a [T], Error> {
        let Some((first, rest)) = items.split_first() else {
            return Ok(items);
        };
        let route = self
            .locate(Point::At(first.key().clone()), deadline)
            .await?;
        Ok(&rest[rest.partition_point(|item| route.bounds().contains(item.key()))..])
    }

    /// Sends sorted items to their regions, and returns each request's items with its response, in
    /// order. The first failure cancels the calls in flight.
    pub(crate) async fn call_all<'a, T, R>(
        &self,
        from: ReadFrom,
        items: &'a [T],
        deadline: Duration,
        request: impl Fn(&[T]) -> R + Send + Sync + Copy,
    ) -> Result<Vec<(&'a [T], R::Response)>, Error>
    where
        T: Item + Send + Sync,
        R: Rpc,
    {
        if items.len() == 1 {
            return self.call_group(from, items, deadline, request).await;
        }
        let groups = Box::pin(self.group(items, deadline)).await?;
        // Collect eagerly: a lazy stream with a borrowing closure would not be `Send`.
        let calls: Vec<_> = groups
            .into_iter()
            .map(|group| self.call_group(from, group, deadline, request))
            .collect();
        let answers: Vec<Vec<_>> = stream::iter(calls)
            .buffered(PARTS_AT_ONCE)
            .try_collect()
            .await?;
        Ok(answers.into_iter().flatten().collect())
    }

    /// Sends one region's group of items. This takes several requests if the region has split since
    /// the items were grouped, or if one response cannot hold their values.
    async fn call_group<'a, T, R>(
        &self,
        from: ReadFrom,
        group: &'a [T],
        deadline: Duration,
        request: impl Fn(&[T]) -> R + Send + Sync + Copy,
    ) -> Result<Vec<(&'a [T], R::Response)>, Error>
    where
        T: Item + Send + Sync,
        R: Rpc,
    {
        // Responses are large, and usually there is only one.
        let mut answers = Vec::with_capacity(1);
        let mut rest = group;
        let mut parts = Parts::new(group);
        while let Some(point) = parts.point() {
            let request = |target: &Target| request(parts.part(&target.route));
            let (response, _) = match self.call_from(from, point, deadline, request).await {
                // An attempt before the split may have carried these items, too.
                Err(error) if !answers.is_empty() => return Err(error.inconclusive()),
                called => called?,
            };
            parts.put_back(R::keys_left(&response));
            let (carried, after) = rest.split_at(parts.take().len());
            answers.push((carried, response));
            rest = after;
        }
        Ok(answers)
    }
}
