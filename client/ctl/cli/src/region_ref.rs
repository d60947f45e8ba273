//! A region as an argument of a command: its id or one of its keys.

use std::num::ParseIntError;
use std::str::FromStr;

use bytes::Bytes;
use tinykv_client::admin::{Admin, KeyKind, Lookup, Region, Selection};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::print_note;

/// A region that the user has named.
#[derive(Clone, Debug)]
pub(crate) enum RegionRef {
    Id(u64),
    /// A key in the format of `--format`.
    Key(String),
}

/// The flags that give the kind of a command's keys.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct KindArgs {
    /// The keys are raw or Redis keys
    #[arg(long, conflicts_with = "txn")]
    raw: bool,
    /// The keys are transactional. Above 8 bytes, their regions differ from those of raw keys
    #[arg(long)]
    txn: bool,
    /// The keys are in this keyspace
    #[arg(long, value_name = "NAME")]
    keyspace: Option<String>,
}

/// Finds the regions that a command's arguments mean.
pub(crate) struct Finder<'a> {
    pub(crate) global: &'a Global,
    /// The handle for the chosen keyspace.
    pub(crate) admin: Admin,
    pub(crate) kind: KeyKind,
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
}

impl KindArgs {
    /// Returns the look-up that the flags choose.
    pub(crate) async fn finder<'a>(&self, global: &'a Global) -> Result<Finder<'a>, Failure> {
        let admin = match &self.keyspace {
            Some(name) => global.admin().in_keyspace(name).await?,
            None => global.admin(),
        };
        let kind = match (self.raw, self.txn) {
            (true, _) => KeyKind::Raw,
            (_, true) => KeyKind::Transactional,
            _ => KeyKind::Any,
        };
        Ok(Finder {
            global,
            admin,
            kind,
        })
    }

    /// Returns whether any flag is given.
    pub(crate) fn is_given(&self) -> bool {
        self.raw || self.txn || self.keyspace.is_some()
    }
}

impl Finder<'_> {
    /// Returns the regions that an argument means: two if a key means both of its kinds. Refuses to guess.
    pub(crate) async fn ids(&self, region: &RegionRef) -> Result<Vec<u64>, Failure> {
        match region {
            RegionRef::Id(id) => Ok(vec![*id]),
            RegionRef::Key(key) => {
                let regions = self.look_up(key).await?.certain()?;
                self.note_kinds(key, &regions);
                Ok(ids_of(&regions))
            }
        }
    }

    /// Like `ids`, for a command that takes exactly one region.
    pub(crate) async fn id(&self, region: &RegionRef) -> Result<u64, Failure> {
        match self.ids(region).await?[..] {
            [id] => Ok(id),
            _ => Err(Failure::Refused(
                "this command takes one region: choose it with --raw or --txn, or by its id"
                    .to_owned(),
            )),
        }
    }

    /// Like `ids`, for a command that changes nothing. In doubt, it returns both regions.
    pub(crate) async fn ids_to_show(&self, region: &RegionRef) -> Result<Vec<u64>, Failure> {
        match region {
            RegionRef::Id(id) => Ok(vec![*id]),
            RegionRef::Key(key) => Ok(ids_of(&self.regions_to_show(key).await?)),
        }
    }

    /// Returns the regions of a key, which are both of them in doubt.
    pub(crate) async fn regions_to_show(&self, key: &str) -> Result<Vec<Region>, Failure> {
        let Lookup { regions, doubt } = self.look_up(key).await?;
        match doubt {
            Some(doubt) => print_note(&format!("{doubt}; --raw or --txn shows only one")),
            None => self.note_kinds(key, &regions),
        }
        Ok(regions)
    }

    /// Returns the region with an id.
    pub(crate) async fn region(&self, id: u64) -> Result<Region, Failure> {
        let all = Selection::prefix("");
        let regions = self.global.admin().regions(KeyKind::Any, all).await?;
        let missing = || Failure::Refused(format!("there is no region {id}; see `region list`"));
        regions
            .into_iter()
            .find(|it| it.id().0 == id)
            .ok_or_else(missing)
    }

    /// Separates ids from keys, and parses the keys.
    pub(crate) fn ids_and_keys(
        &self,
        all: &[RegionRef],
    ) -> Result<(Vec<u64>, Vec<Bytes>), Failure> {
        let (mut ids, mut keys) = (Vec::new(), Vec::new());
        for region in all {
            match region {
                RegionRef::Id(id) => ids.push(*id),
                RegionRef::Key(key) => keys.push(self.global.parse_key(key)?),
            }
        }
        Ok((ids, keys))
    }

    async fn look_up(&self, key: &str) -> Result<Lookup, Failure> {
        Ok(self
            .admin
            .look_up(self.kind, self.global.parse_key(key)?)
            .await?)
    }

    /// Names the kinds that the look-up has chosen, if the choice was left to it and made a difference.
    fn note_kinds(&self, key: &str, regions: &[Region]) {
        for region in regions {
            if self.kind == KeyKind::Any && region.kind() != KeyKind::Any {
                let (kind, id) = (kind_name(region.kind()), region.id());
                print_note(&format!(
                    "{key} is taken for a {kind} key, which is in region {id}"
                ));
            }
        }
    }
}

/// Returns a kind's name in tables and in JSON.
pub(crate) fn kind_name(kind: KeyKind) -> &'static str {
    match kind {
        KeyKind::Any => "both",
        KeyKind::Raw => "raw",
        KeyKind::Transactional => "transactional",
    }
}

/// Parses the flags `--prefix`, `--from` and `--to`. Returns `None` if none is given.
pub(crate) fn parse_range(
    global: &Global,
    prefix: Option<&str>,
    from: Option<&str>,
    to: Option<&str>,
) -> Result<Option<Selection>, Failure> {
    let parse = |key: Option<&str>| global.parse_key(key.unwrap_or_default());
    Ok(match (prefix, from.or(to)) {
        (Some(_), _) => Some(Selection::prefix(parse(prefix)?)),
        (None, Some(_)) => Some(Selection::range(parse(from)?, parse(to)?)),
        (None, None) => None,
    })
}

fn ids_of(regions: &[Region]) -> Vec<u64> {
    regions.iter().map(|it| it.id().0).collect()
}
