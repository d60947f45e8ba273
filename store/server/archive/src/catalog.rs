//! The times that an archive can restore, and the removal of its old files.

use std::collections::BTreeSet;
use std::fmt;

use tinykv_backup::Error;
use tinykv_proto::archive::{Base, Cut};

use crate::Archive;
use crate::files::batch_name;

/// Width of a timestamp's logical part.
pub(crate) const LOGICAL_BITS: u32 = 18;

/// The facts in the file name of a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BaseName {
    /// The last batch before the base began.
    pub after: u64,
    /// The batch that has to be replayed before the state is a cut.
    pub usable: u64,
    /// The timestamp of that batch's last cut.
    pub timestamp: u64,
    /// The size of the base's segments.
    pub bytes: u64,
}

/// The names in an archive.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The bases, oldest first.
    pub bases: Vec<BaseName>,
    /// The numbers of the batches, in order.
    pub batches: Vec<u64>,
    /// The names of the batches and bases that cannot be replayed.
    pub gaps: BTreeSet<String>,
}

/// A period in which every cut can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// The bases, oldest first. There is at least one.
    pub bases: Vec<BaseName>,
    /// The last batch.
    pub end: u64,
}

impl BaseName {
    /// Parses a file name.
    pub fn parse(name: &str) -> Option<BaseName> {
        let numbers: Vec<u64> = name
            .split('-')
            .map(|it| it.parse().ok())
            .collect::<Option<_>>()?;
        let [after, usable, timestamp, bytes] = numbers.try_into().ok()?;
        Some(BaseName {
            after,
            usable,
            timestamp,
            bytes,
        })
    }

    pub(crate) fn path(&self) -> String {
        format!("bases/{self}")
    }
}

impl fmt::Display for BaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}-{}-{}-{}",
            batch_name(self.after),
            batch_name(self.usable),
            self.timestamp,
            self.bytes
        )
    }
}

impl Catalog {
    /// Returns the last batch that can be replayed after a given one.
    pub fn reach(&self, after: u64) -> u64 {
        let later = &self.batches[self.batches.partition_point(|it| *it <= after)..];
        let unbroken = later.iter().zip(after + 1..).take_while(|(number, next)| {
            *number == next && !self.gaps.contains(&batch_name(*next))
        });
        after + unbroken.count() as u64
    }

    /// Returns the restorable periods, oldest first.
    pub fn windows(&self) -> Vec<Window> {
        let mut windows: Vec<Window> = Vec::new();
        for base in self
            .bases
            .iter()
            .filter(|it| !self.gaps.contains(&it.to_string()))
        {
            match windows.last_mut() {
                Some(last) if base.usable <= last.end => last.bases.push(*base),
                _ => {
                    let window = Window {
                        bases: vec![*base],
                        end: self.reach(base.after),
                    };
                    windows.extend(Some(window).filter(|it| base.usable <= it.end));
                }
            }
        }
        windows
    }

    /// Returns the oldest base that a restore of `timestamp` or any later time can need, if older ones exist.
    pub fn first_kept(&self, timestamp: u64) -> Option<BaseName> {
        let mut bases = self.windows().into_iter().flat_map(|it| it.bases);
        bases
            .rfind(|it| it.timestamp <= timestamp)
            .filter(|it| self.bases[0].after < it.after)
    }
}

impl Archive {
    /// Lists the archive.
    pub async fn catalog(&self) -> Result<Catalog, Error> {
        // A base is written after its batches, and a batch after the mark of its gap.
        let bases = self.names("bases", "").await?;
        Ok(Catalog {
            bases: bases.iter().filter_map(|it| BaseName::parse(it)).collect(),
            batches: self.batch_numbers(0).await?,
            gaps: self.names("gaps", "").await?.into_iter().collect(),
        })
    }

    /// Returns the last cut of a batch.
    pub async fn last_cut(&self, batch: u64) -> Result<Cut, Error> {
        Ok(self
            .batch(batch)
            .await?
            .cuts
            .pop()
            .expect("a batch has a cut"))
    }

    /// Removes all that precedes a base. The caller holds the lock for removals.
    pub async fn prune(&self, first_kept: BaseName) -> Result<(), Error> {
        let mut unused = BTreeSet::from_iter(self.names("data", "").await?);
        for name in self.catalog().await?.bases {
            if name.after < first_kept.after {
                self.place.delete(&name.path()).await?;
            } else if let Some(base) = self.read::<Base>(&name.path()).await? {
                for segment in base.segments {
                    unused.remove(&segment.file);
                }
            }
        }
        let limit = batch_name(first_kept.after - first_kept.after % Archive::FULL_BATCH_INTERVAL);
        let mut paths = self.place.paths("batches", "").await?;
        paths.retain(|it| *it < format!("batches/{limit}"));
        paths.extend(unused.iter().map(|name| format!("data/{name}")));
        for folder in ["changes", "gaps"] {
            let names = self.names(folder, "").await?;
            let limit = batch_name(first_kept.after);
            paths.extend(
                names
                    .iter()
                    .filter(|it| **it < limit)
                    .map(|name| format!("{folder}/{name}")),
            );
        }
        self.place.delete_all(&paths).await?;
        self.place.delete_folder("restores").await
    }
}
