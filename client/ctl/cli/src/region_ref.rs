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
