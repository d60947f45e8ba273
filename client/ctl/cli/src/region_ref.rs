//! A region as an argument of a command: its id or one of its keys.

use std::num::ParseIntError;
use std::str::FromStr;

use tinykv_console::failure::Failure;
use tinykv_console::global::Global;

/// A region that the user has named.
#[derive(Clone, Debug)]
pub(crate) enum RegionRef {
    Id(u64),
    /// A key in the format of `--format`.
    Key(String),
}

impl FromStr for RegionRef {
    type Err = ParseIntError;

    /// Digits alone are always an id. So is an empty word, which is thus refused.
    fn from_str(text: &str) -> Result<RegionRef, ParseIntError> {
        match text.parse() {
            Err(_) if text.contains(|it: char| !it.is_ascii_digit()) => {
                Ok(RegionRef::Key(text.to_owned()))
            }
            id => id.map(RegionRef::Id),
        }
    }
}

impl RegionRef {
    /// Like [`RegionRef::from_str`], but refuses the id 0, which requests use for "none".
    pub(crate) fn parse_nonzero(text: &str) -> Result<RegionRef, String> {
        match text.parse() {
            Ok(RegionRef::Id(0)) | Err(_) => Err("give a region's id, or a key in it".to_owned()),
            Ok(region) => Ok(region),
        }
    }

    /// Returns the ids of regions, in the same order.
    pub(crate) async fn ids(all: &[RegionRef], global: &Global) -> Result<Vec<u64>, Failure> {
        let mut ids = Vec::with_capacity(all.len());
        for region in all {
            ids.push(region.id(global).await?);
        }
        Ok(ids)
    }

    /// Returns the region's id.
    pub(crate) async fn id(&self, global: &Global) -> Result<u64, Failure> {
        match self {
            RegionRef::Id(id) => Ok(*id),
            RegionRef::Key(key) => {
                let located = global.raw_client().locate(global.parse_key(key)?).await?;
                Ok(located.route.region.0)
            }
        }
    }
}
