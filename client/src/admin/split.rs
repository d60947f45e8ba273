//! Splits regions at a list of keys.
//!
//! An operator splits one region at a limited number of keys, so a long list takes several rounds.
//! Each round lists the regions and skips the cuts that exist already. An interrupted split can
//! therefore be repeated.

mod rounds;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use tinykv_keys::cluster_version::PINS_FROM;
use tinykv_keys::{KeySet, LimitError, OwnedBounds, check_key, escaped};
use tinykv_proto::placement::add_operator_request::Action;
use tinykv_proto::placement::{AddOperatorRequest, OperatorStatus, SplitAtKeys, StoreStatus};
use tokio::time::{Instant, sleep};

use super::keys::span_of_keys;
use super::operators::POLL_INTERVAL;
use super::pins::warn_unpinned;
use super::region::Listing;
use super::{Admin, AdminError, KeyKind, Region};
use rounds::{Batch, plan_round};

/// Maximum number of cuts in one split.
pub const CUTS_MAX: usize = 100_000;

/// Number of operators that are started before the caller waits for them.
const OPERATORS_AT_ONCE_MAX: usize = 16;

/// A boundary that a split asks for.
#[derive(Clone, Debug)]
pub struct Cut {
    /// The key as the user gave it.
    pub key: Bytes,
    /// The kind for which the key begins a region; `Any` if one cut serves both.
    pub kind: KeyKind,
    /// The stored form of the cut.
    pub boundary: Bytes,
    /// The set whose view decides whether another boundary is equivalent.
    set: KeySet,
}

/// A split in progress. The caller alternates between [`Split::start_next`] and waiting for its operators.
#[derive(Debug)]
pub struct Split {
    admin: Admin,
    /// The routing keys around all cuts, and their regions at the start of the round.
    span: OwnedBounds,
    listing: Listing,
    /// The cuts that no operator has been started for, by their boundaries.
    left: BTreeMap<Bytes, Cut>,
    /// The batches of this round that have not been started.
    round: VecDeque<Batch>,
    /// Whether an operator has been requested since the listing.
    is_listing_stale: bool,
    /// The refusal that has ended this round.
    refused: Option<(Batch, AdminError)>,
    /// Whether a cut should have been pinned, but the cluster's version has no pins.
    lacks_pin: bool,
}

/// An operator of a [`Split`].
#[derive(Debug)]
pub struct StartedSplit {
    /// Its initial status.
    pub operator: OperatorStatus,
    /// The start of its region.
    pub start: Bytes,
    /// The number of regions that it leaves.
    pub parts: usize,
    /// Whether it must have succeeded before the next call of [`Split::start_next`].
    pub is_awaited: bool,
}

impl Admin {
    /// Makes each key the first of a region, and pins those bounds. The keys may come in any order, and need not
    /// exist. With [`KeyKind::Any`], a key of more than eight bytes takes two cuts, one for each kind.
    ///
    /// # Errors
    /// Refuses more than 100,000 cuts, and regions for which the stores have no memory.
    pub async fn split(
        &self,
        kind: KeyKind,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<(), AdminError> {
        let keys: Vec<Bytes> = keys.into_iter().map(Into::into).collect();
        let mut split = self.plan_split(kind, &keys).await?;
        split.pin_existing().await?;
        while let Some(window) = split.start_next().await? {
            for started in window {
                self.wait_for(started.operator, |_| ()).await?;
            }
        }
        if split.lacks_pin() {
            warn_unpinned();
        }
        Ok(())
    }

    /// Finds the cuts of a split, and changes nothing.
    #[doc(hidden)]
    pub async fn plan_split(&self, kind: KeyKind, keys: &[Bytes]) -> Result<Split, AdminError> {
        let sets = self.key_sets(kind);
        let left = cuts(&sets, keys)?;
        let span = span_of_keys(&sets, keys);
        Ok(Split {
            admin: self.clone(),
            listing: self.list(&span).await?,
            span,
            left,
            round: VecDeque::new(),
            is_listing_stale: false,
            refused: None,
            lacks_pin: false,
        })
    }
}

impl Split {
    /// Returns the remaining cuts, in the order of their boundaries.
    pub fn cuts(&self) -> impl Iterator<Item = &Cut> {
        self.left.values()
    }

    /// Returns the region that a cut divides, or that begins at it.
    pub fn region_of(&self, cut: &Cut) -> Option<&Region> {
        self.listing
            .region_at(self.existing(cut).unwrap_or(&cut.boundary))
    }

    /// Returns the boundary that already divides the keys as a cut would. Its bytes may differ from the cut's,
    /// and a cut beside it would leave a region that can hold none of those keys.
    pub fn existing(&self, cut: &Cut) -> Option<&[u8]> {
        let region = self.listing.region_at(&cut.boundary)?;
        let end = Some(region.end()).filter(|it| !it.is_empty());
        let mut bounds = [Some(region.start()), end].into_iter().flatten();
        bounds.find(|it| cut.set.begins_at(it, &cut.key))
    }

    /// Returns the stores, as of the latest listing.
    pub fn stores(&self) -> &[StoreStatus] {
        &self.listing.overview.stores
    }

    /// Returns whether a cut should have been pinned, but the cluster's version has no pins.
    pub fn lacks_pin(&self) -> bool {
        self.lacks_pin
    }

    /// Drops the new cuts outside a region. Fails if that leaves a key without a cut.
    pub fn confine(&mut self, region: &Region) -> Result<(), AdminError> {
        let is_kept =
            |cut: &&Cut| region.bounds().contains(&cut.boundary) || self.existing(cut).is_some();
        let kept = Vec::from_iter(self.cuts().filter(is_kept).cloned());
        let served = BTreeSet::from_iter(kept.iter().map(|it| &it.key));
        if let Some(cut) = self.cuts().find(|it| !served.contains(&it.key)) {
            let (key, id) = (escaped(&cut.key), region.id());
            return Err(AdminError::refused(format!(
                "key {key} lies outside region {id}"
            )));
        }
        self.left = kept
            .into_iter()
            .map(|it| (it.boundary.clone(), it))
            .collect();
        Ok(())
    }

    /// Pins the cuts that exist already, and removes them from the work. This comes before the first operator.
    pub async fn pin_existing(&mut self) -> Result<(), AdminError> {
        let began = Instant::now();
        loop {
            let bounds = self.existing_bounds();
            if !self.admin.pins || bounds.is_empty() {
                break;
            }
            if self.listing.overview.cluster_version < PINS_FROM {
                self.lacks_pin = true;
                break;
            }
            let pinned = self.admin.pin_bounds(bounds).await;
            // A merge may have removed a bound before it was pinned, or may still do so.
            self.listing = self.admin.list(&self.span).await?;
            match pinned {
                Ok(()) => break,
                Err(error) if self.admin.waits_out(&error, began) => sleep(POLL_INTERVAL).await,
                Err(error) => return Err(error.into()),
            }
        }
        self.skip_existing();
        Ok(())
    }

    /// Returns the requests of the first round, for a forecast.
    pub fn first_requests(&self) -> Vec<AddOperatorRequest> {
        self.plan_round().iter().map(request).collect()
    }

    /// Starts the next few operators. Returns `None` once all cuts have had one.
    pub async fn start_next(&mut self) -> Result<Option<Vec<StartedSplit>>, AdminError> {
        if self.round.is_empty() && !self.left.is_empty() {
            self.begin_round().await?;
        }
        if self.round.is_empty() {
            return Ok(None);
        }
        let in_round: usize = self.round.iter().map(|it| it.keys.len()).sum();
        let (mut is_awaited, mut window) = (in_round < self.left.len(), Vec::new());
        self.is_listing_stale = true;
        while window.len() < OPERATORS_AT_ONCE_MAX
            && let Some(batch) = self.round.pop_front()
        {
            let admission = match self.admin.start(request(&batch)).await {
                Err(refusal @ AdminError::Refused { .. }) => {
                    self.refused = Some((batch, refusal));
                    self.round.clear();
                    is_awaited = true;
                    break;
                }
                admission => admission?,
            };
            self.lacks_pin |= admission.lacks_pin;
            for key in &batch.keys {
                self.left.remove(key);
            }
            window.push((batch, admission.operator.unwrap_or_default()));
        }
        let started = window.into_iter().map(|(batch, operator)| StartedSplit {
            operator,
            start: batch.bounds[0].clone(),
            parts: batch.keys.len() + 1,
            is_awaited,
        });
        Ok(Some(started.collect()))
    }

    async fn begin_round(&mut self) -> Result<(), AdminError> {
        if self.is_listing_stale {
            self.listing = self.admin.list(&self.span).await?;
            self.is_listing_stale = false;
        }
        // A refusal is final unless the region has split or merged since it was listed.
        if let Some((batch, refusal)) = self.refused.take() {
            let region = self.listing.region_at(&batch.keys[0]);
            if region.is_none_or(|it| it.owned_bounds() == batch.bounds) {
                return Err(refusal);
            }
        }
        self.skip_existing();
        self.round = self.plan_round().into();
        Ok(())
    }

    fn plan_round(&self) -> Vec<Batch> {
        let new = self.cuts().filter(|it| self.existing(it).is_none());
        let regions = Vec::from_iter(self.listing.regions.iter().map(Region::owned_bounds));
        plan_round(&new.map(|it| it.boundary.clone()).collect(), &regions)
    }

    /// Returns the boundaries that serve a cut already. The start of all keys is none.
    fn existing_bounds(&self) -> Vec<Bytes> {
        let bounds = self.cuts().filter_map(|it| self.existing(it));
        let bounds = BTreeSet::from_iter(bounds.filter(|it| !it.is_empty()));
        bounds.into_iter().map(Bytes::copy_from_slice).collect()
    }

    fn skip_existing(&mut self) {
        let mut left = std::mem::take(&mut self.left);
        left.retain(|_, cut| self.existing(cut).is_none());
        self.left = left;
    }
}

/// Returns the cuts for all keys in all sets, by their boundaries.
fn cuts(sets: &[KeySet], keys: &[Bytes]) -> Result<BTreeMap<Bytes, Cut>, AdminError> {
    let mut cuts = BTreeMap::new();
    // The raw set comes first. A boundary that begins a region for it also does so for the other.
    for set in sets {
        for key in keys {
            if let Err(limit @ LimitError::KeyTooLong { .. }) = check_key(key) {
                return Err(AdminError::refused(limit.to_string()));
            }
            let (kind, boundary) = (
                KeyKind::of(*set),
                Bytes::from(set.cut_before(key).into_bytes()),
            );
            let cut = cuts.entry(boundary.clone()).or_insert_with(|| Cut {
                key: key.clone(),
                kind,
                boundary,
                set: *set,
            });
            if cut.kind != kind && cut.key == *key {
                cut.kind = KeyKind::Any;
            }
        }
    }
    if cuts.len() <= CUTS_MAX {
        return Ok(cuts);
    }
    let count = cuts.len();
    let mut message = format!("{count} cuts are more than the {CUTS_MAX} that one split takes");
    if keys.len() <= CUTS_MAX {
        message += ": name the kind of the keys, so that each takes one cut";
    }
    Err(AdminError::refused(message))
}

/// Returns the request to split the region of a batch's first key.
fn request(batch: &Batch) -> AddOperatorRequest {
    let keys = batch.keys.clone();
    AddOperatorRequest {
        key: keys[0].clone(),
        action: Some(Action::Split(SplitAtKeys { keys })),
        ..AddOperatorRequest::default()
    }
}
