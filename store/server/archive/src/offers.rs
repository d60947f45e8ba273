//! Determines the times that this process can restore, with the keys and the files that exist now (B8).

use std::collections::BTreeSet;

use tinykv_backup::Error;
use tinykv_proto::archive::{Base, Batch, Period};

use crate::{Archive, BaseName, Window, periods};

/// The part of a window that can be restored.
#[derive(Clone, Debug)]
pub struct Offer {
    /// The window, without the bases that cannot be used.
    pub window: Window,
    /// The periods in which every time can be restored, oldest first. Empty if no base is left.
    pub periods: Vec<Period>,
    /// The ids of the keys that those need.
    pub key_ids: BTreeSet<u64>,
    /// The reason that a base was left out.
    pub problem: Option<Error>,
}

impl Archive {
    /// Returns the offers of all windows, oldest first. Reads every base, and marks those that lack a file.
    pub async fn offers(&self) -> Result<Vec<Offer>, Error> {
        let catalog = self.catalog().await?;
        // A base is written after its files and removed before them, so this listing has those of each base
        // in the catalog that can still be read afterwards.
        let files = BTreeSet::from_iter(self.names("data", "").await?);
        let mut offers = Vec::new();
        for mut window in catalog.windows() {
            let (mut key_ids, mut problem) = (BTreeSet::new(), None);
            for name in std::mem::take(&mut window.bases) {
                match self.check_base(&name, &files).await {
                    Ok(Some(ids)) => {
                        key_ids.extend(ids);
                        window.bases.push(name);
                    }
                    Ok(None) => {}
                    Err(error @ Error::Refused(_)) => problem = Some(error),
                    Err(error) => return Err(error),
                }
            }
            let mut offer = self.offer(window).await?;
            offer.key_ids.extend(key_ids);
            offer.problem = offer.problem.or(problem);
            offers.push(offer);
        }
        Ok(offers)
    }

    /// Returns the offer of a window, as far as its batches show it.
    pub(crate) async fn offer(&self, window: Window) -> Result<Offer, Error> {
        let mut offer = Offer {
            window,
            periods: Vec::new(),
            key_ids: BTreeSet::new(),
            problem: None,
        };
        while let Some(&first) = offer.window.bases.first() {
            match self.offer_from(first, &mut offer).await {
                Ok(()) => break,
                Err(error @ Error::Refused(_)) => offer.problem = Some(error),
                Err(error) => return Err(error),
            }
            offer.window.bases.remove(0);
        }
        Ok(offer)
    }

    /// Sets the periods and keys of an offer. Fails if the batches after its first base cannot be read.
    async fn offer_from(&self, first: BaseName, offer: &mut Offer) -> Result<(), Error> {
        let mut last = self.batch(offer.window.end).await?;
        if last.closed_by != 0 && offer.window.end > first.usable {
            last = self.batch(offer.window.end - 1).await?;
        }
        let key_ids = self.require_keys(&last, first.after)?;
        if last.periods.is_empty() {
            last.periods = Vec::from_iter(last.cuts.last().map(periods::all_until));
        }
        offer.periods = periods::since(&last.periods, &self.last_cut(first.usable).await?);
        offer.key_ids = key_ids;
        // A batch of 0.1.4 lists no keys.
        offer.key_ids.insert(self.key_id(first.usable).await?);
        Ok(())
    }

    /// Returns the keys of the batches from `after` to `last`, and fails if one is missing.
    fn require_keys(&self, last: &Batch, after: u64) -> Result<BTreeSet<u64>, Error> {
        let mut ids = BTreeSet::new();
        for used in last.key_uses.iter().filter(|it| it.batch > after) {
            let subject = format!("batch {} of {}", used.batch, self.place.url());
            self.place.keys().require(used.key_id, &subject)?;
            ids.insert(used.key_id);
        }
        Ok(ids)
    }

    /// Returns the keys of a base's files, or `None` if it has just been removed. Fails if it lacks a file
    /// or a key.
    async fn check_base(
        &self,
        name: &BaseName,
        files: &BTreeSet<String>,
    ) -> Result<Option<BTreeSet<u64>>, Error> {
        let base = match self.read::<Base>(&name.path()).await? {
            Some(base) => base,
            None if self.place.head(&name.path()).await?.is_none() => return Ok(None),
            None => self.base(name).await?,
        };
        if let Some(segment) = base.segments.iter().find(|it| !files.contains(&it.file)) {
            return Err(self.mark_damaged(0, &name.to_string(), segment).await);
        }
        let ids = BTreeSet::from_iter(base.segments.iter().map(|it| it.key_id));
        let subject = format!("a base of {}", self.place.url());
        ids.iter()
            .try_for_each(|id| self.place.keys().require(*id, &subject))?;
        Ok(Some(ids))
    }
}
