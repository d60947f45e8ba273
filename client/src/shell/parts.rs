//! Calls over many keys or regions: each is several calls for one region.

use std::time::Duration;

use futures::stream::{self, StreamExt, TryStreamExt};

use super::{Driver, Rpc};
use crate::batch::{Item, Parts, part_len};
use crate::error::Error;
use crate::range::Visit;
use crate::retry::Target;
use crate::routing::Point;

/// Parts of a batch under way at once.
pub(crate) const PARTS_AT_ONCE: usize = 8;

impl Driver {
    /// Makes the next call of a visit.
    pub(crate) async fn go_on<V>(&self, visit: &mut V, deadline: Duration) -> Result<(), Error>
    where
        V: Visit<Request: Rpc> + Send + Sync,
    {
        let Some(point) = visit.point() else {
            return Ok(());
        };
        let request = |target: &Target| visit.request(&target.route);
        let (response, route) = self.call(point, deadline, request).await?;
        visit.on_answer(&route, response);
        Ok(())
    }

    /// Cuts sorted items into what one request each can carry, by the routes known now.
    pub(crate) async fn group<'a, T: Item>(
        &self,
        items: &'a [T],
        deadline: Duration,
    ) -> Result<Vec<&'a [T]>, Error> {
        let mut groups = Vec::new();
        let mut rest = items;
        while let Some(first) = rest.first() {
            let route = self
                .locate(Point::At(first.key().clone()), deadline)
                .await?;
            let (group, after) = rest.split_at(part_len(rest, &route).max(1));
            groups.push(group);
            rest = after;
        }
        Ok(groups)
    }

    /// Sends sorted items to their regions, and returns what each request carried with its answer, in
    /// order. The first failure ends the calls that are under way.
    pub(crate) async fn call_all<'a, T, R>(
        &self,
        items: &'a [T],
        deadline: Duration,
        request: impl Fn(&[T]) -> R + Send + Sync + Copy,
    ) -> Result<Vec<(&'a [T], R::Response)>, Error>
    where
        T: Item + Send + Sync,
        R: Rpc,
    {
        if items.len() == 1 {
            return self.call_group(items, deadline, request).await;
        }
        let groups = Box::pin(self.group(items, deadline)).await?;
        // A list and no lazy stream: a closure that borrows would keep this from being `Send`.
        let calls: Vec<_> = groups
            .into_iter()
            .map(|group| self.call_group(group, deadline, request))
            .collect();
        let answers: Vec<Vec<_>> = stream::iter(calls)
            .buffered(PARTS_AT_ONCE)
            .try_collect()
            .await?;
        Ok(answers.into_iter().flatten().collect())
    }

    /// Sends what was one region's when the batch was cut, and is several regions' if that was split
    /// since.
    async fn call_group<'a, T, R>(
        &self,
        group: &'a [T],
        deadline: Duration,
        request: impl Fn(&[T]) -> R + Send + Sync + Copy,
    ) -> Result<Vec<(&'a [T], R::Response)>, Error>
    where
        T: Item + Send + Sync,
        R: Rpc,
    {
        // Answers are large, and mostly there is one.
        let mut answers = Vec::with_capacity(1);
        let mut rest = group;
        let mut parts = Parts::new(group);
        while let Some(point) = parts.point() {
            let request = |target: &Target| request(parts.part(&target.route));
            let (response, _) = match self.call(point, deadline, request).await {
                // An attempt before the split may have carried these items, too.
                Err(error) if !answers.is_empty() => return Err(error.inconclusive()),
                called => called?,
            };
            let (carried, after) = rest.split_at(parts.take().len());
            answers.push((carried, response));
            rest = after;
        }
        Ok(answers)
    }
}
