//! Spreads the replicas and leaders of regions evenly over the stores.

use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::memcomparable::decode_bound;
use tinykv_proto::placement::{ScatterRequest, ScatterResponse};
use tokio::time::{Instant, sleep};

use super::keys::{begins_within, checked_range};
use super::lookup::in_key_order;
use super::operators::POLL_INTERVAL;
use super::{Admin, AdminError, KeyKind, Region, Selection};
use crate::routing::RegionId;

/// The interval at which a scatter is polled.
const SCATTER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A scatter that placement has begun.
#[derive(Debug)]
pub struct Scatter {
    admin: Admin,
    /// The regions that are spread among themselves, each with the time when placement accepted them.
    groups: Vec<(Vec<RegionId>, Instant)>,
}

/// The remaining work of a scatter.
#[derive(Clone, Debug, Default)]
pub struct ScatterProgress {
    /// The number of regions that may still move. 0 means that all are spread.
    pub left: u32,
    /// The number of those that are moving.
    pub moving: u32,
    /// Some of the reasons for waiting.
    pub blocked_by: Vec<String>,
}

impl Admin {
    /// Spreads the replicas and leaders of regions evenly over all suitable stores. Pinned replicas and leaders
    /// stay, and the result is not pinned.
    ///
    /// A range means the regions that begin in it, so the data before it does not move. If there are none, it
    /// means the region of its first key.
    ///
    /// # Errors
    /// Fails with [`AdminError::Failed`] and the reason if the regions cannot be spread.
    pub async fn scatter(&self, kind: KeyKind, selection: Selection) -> Result<(), AdminError> {
        let groups = self.scatter_groups(kind, selection).await?;
        let began = Instant::now();
        let (scatter, mut progress) = self.begin_scatter(groups).await?;
        while progress.left > 0 {
            if began.elapsed() >= self.wait_limit {
                let blockers = progress
                    .blocked_by
                    .iter()
                    .flat_map(|it| ["; blocked: ", it.as_str()]);
                let message = format!(
                    "{} regions are not spread after {:.0?}{}; it continues",
                    progress.left,
                    began.elapsed(),
                    String::from_iter(blockers)
                );
                return Err(AdminError::Unfinished { message });
            }
            sleep(SCATTER_POLL_INTERVAL).await;
            progress = scatter.poll().await?;
        }
        Ok(())
    }

    /// Returns the selected regions, in groups that are each spread among themselves. No group is empty.
    #[doc(hidden)]
    pub async fn scatter_groups(
        &self,
        kind: KeyKind,
        selection: Selection,
    ) -> Result<Vec<Vec<RegionId>>, AdminError> {
        let regions = match selection {
            Selection::Keys(keys) => self.regions_of_list(kind, &keys).await?,
            Selection::Range { from, to } => self.regions_beginning_in(kind, from, to).await?,
        };
        // A split for both kinds makes a region for each, and usually only one kind gets data. An even spread
        // of all could still leave that kind on a few stores.
        let mut groups = vec![Vec::new(), Vec::new()];
        for region in regions {
            let is_apart = kind == KeyKind::Any && decode_bound(region.start()).is_some();
            groups[usize::from(is_apart)].push(region.id());
        }
        groups.retain(|it| !it.is_empty());
        Ok(groups)
    }

    /// Like `regions`, but takes both regions that a split at a key has made without a scan for its keys.
    async fn regions_of_list(
        &self,
        kind: KeyKind,
        keys: &[Bytes],
    ) -> Result<Vec<Region>, AdminError> {
        let locator = self.locator(kind, keys).await?;
        let (mut regions, mut others) = (Vec::new(), Vec::new());
        for key in keys {
            match locator.beginning_at(key)? {
                both if both.len() == 2 => regions.extend(both),
                _ => others.push(key.clone()),
            }
        }
        regions.extend(locator.find_all(&others).await?);
        Ok(in_key_order(regions))
    }

    async fn regions_beginning_in(
        &self,
        kind: KeyKind,
        from: Bytes,
        to: Bytes,
    ) -> Result<Vec<Region>, AdminError> {
        let (sets, range) = (self.key_sets(kind), checked_range(&from, &to)?);
        if range.is_empty() {
            return Err(AdminError::refused("the range is empty"));
        }
        let mut regions = self
            .regions(kind, Selection::range(from.clone(), to.clone()))
            .await?;
        if regions
            .iter()
            .any(|it| begins_within(&sets, it.start(), &range))
        {
            regions.retain(|it| begins_within(&sets, it.start(), &range));
        } else if kind == KeyKind::Any {
            regions = self.find(kind, from).await?;
        }
        Ok(regions)
    }

    /// Begins to spread each group. An empty group means all regions.
    #[doc(hidden)]
    pub async fn begin_scatter(
        &self,
        groups: Vec<Vec<RegionId>>,
    ) -> Result<(Scatter, ScatterProgress), AdminError> {
        let (began, mut accepted, mut answers) = (Instant::now(), Vec::new(), Vec::new());
        for group in groups {
            let request = ScatterRequest {
                begin: true,
                ..progress_request(&group)
            };
            answers.push(loop {
                match self.link.call_until_answered(request.clone()).await {
                    Err(error) if self.waits_out(&error, began) => sleep(POLL_INTERVAL).await,
                    answer => break answer?,
                }
            });
            accepted.push((group, Instant::now()));
        }
        let scatter = Scatter {
            admin: self.clone(),
            groups: accepted,
        };
        Ok((scatter, total(answers)?))
    }
}

impl Scatter {
    /// Returns the remaining work, or the reason why the scatter has ended without its goal.
    pub async fn poll(&self) -> Result<ScatterProgress, AdminError> {
        let mut answers = Vec::new();
        for (group, accepted_at) in &self.groups {
            let age = accepted_at.elapsed();
            let answer = self
                .admin
                .link
                .call_until_answered(progress_request(group))
                .await?;
            if u128::from(answer.known_for_ms) < age.as_millis() {
                let message = "placement has a new leader, which does not continue the scatter: \
                               repeat it to spread the remaining regions";
                let message = message.to_owned();
                return Err(AdminError::Failed { message });
            }
            answers.push(answer);
        }
        total(answers)
    }
}

fn progress_request(group: &[RegionId]) -> ScatterRequest {
    ScatterRequest {
        region_ids: group.iter().map(|it| it.0).collect(),
        ..ScatterRequest::default()
    }
}

/// Adds up the groups. Fails if all have ended, and one of them without its goal.
fn total(answers: Vec<ScatterResponse>) -> Result<ScatterProgress, AdminError> {
    let (mut progress, mut failure) = (ScatterProgress::default(), None);
    for answer in answers {
        progress.left += answer.left;
        progress.moving += answer.moving;
        progress.blocked_by.extend(answer.blocked_by);
        failure = failure.or(Some(answer.failure).filter(|it| !it.is_empty()));
    }
    match failure {
        Some(reason) if progress.left == 0 => Err(AdminError::Failed {
            message: format!("the regions cannot be spread: {reason}"),
        }),
        _ => Ok(progress),
    }
}
