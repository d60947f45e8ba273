//! A region as an argument of a command: its id or one of its keys.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::admin::{Admin, KeyKind, Lookup, Region, Selection};
use tinykv_client::{Scan, TransactionClient};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{format_count, print_note};

/// The refusal of an argument that names no region.
const USAGE: &str = "give a region's id, or a key in it";

/// The keyspace that every cluster has.
const DEFAULT_KEYSPACE: &str = "DEFAULT";

/// Maximum time spent on the hint at that keyspace. Failures are ignored.
const HINT_TIME_MAX: Duration = Duration::from_secs(2);

/// A region that the user has named.
#[derive(Clone, Debug)]
pub(crate) enum RegionRef {
    /// An id, unless a flag gives the kind of the keys.
    Digits(String),
    /// A key in the format of `--format`.
    Key(String),
}

/// The meaning of a [`RegionRef`] under a command's flags.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Named<'a> {
    Id(u64),
    Key(&'a str),
}

/// The flags that give the kind of a command's keys.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct KindArgs {
    /// The keys are raw or Redis keys. With this flag or the next two, digits are a key and not an id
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
    flags: KindArgs,
}

impl FromStr for RegionRef {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<RegionRef, &'static str> {
        if text.is_empty() {
            Err(USAGE)
        } else if text.bytes().all(|it| it.is_ascii_digit()) {
            Ok(RegionRef::Digits(text.to_owned()))
        } else {
            Ok(RegionRef::Key(text.to_owned()))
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
            flags: self.clone(),
        })
    }

    /// Returns whether any flag is given.
    pub(crate) fn is_given(&self) -> bool {
        self.raw || self.txn || self.keyspace.is_some()
    }
}

impl Finder<'_> {
    /// Returns whether an argument is an id or a key. A flag that gives the kind of the keys makes it a key.
    pub(crate) fn named<'r>(&self, region: &'r RegionRef) -> Result<Named<'r>, Failure> {
        match region {
            RegionRef::Digits(digits) if !self.flags.is_given() => parse_id(digits).map(Named::Id),
            RegionRef::Digits(key) | RegionRef::Key(key) => Ok(Named::Key(key)),
        }
    }

    /// Returns the regions that an argument means: two if a key means both of its kinds. Refuses to guess.
    pub(crate) async fn ids(&self, region: &RegionRef) -> Result<Vec<u64>, Failure> {
        match self.named(region)? {
            Named::Id(id) => Ok(vec![id]),
            Named::Key(key) => {
                let regions = self.look_up(key).await?.certain()?;
                self.note_kinds(key, &regions);
                self.note_further_regions(key, &regions).await?;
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
        match self.named(region)? {
            Named::Id(id) => Ok(vec![id]),
            Named::Key(key) => Ok(ids_of(&self.regions_to_show(key).await?)),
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
            match self.named(region)? {
                Named::Id(id) => ids.push(id),
                Named::Key(key) => keys.push(self.global.parse_key(key)?),
            }
        }
        Ok((ids, keys))
    }

    async fn look_up(&self, text: &str) -> Result<Lookup, Failure> {
        let key = self.global.parse_key(text)?;
        let lookup = self.admin.look_up(self.kind, key.clone()).await?;
        if self.flags.keyspace.is_none() && !self.flags.raw {
            let found = tokio::time::timeout(HINT_TIME_MAX, Box::pin(self.region_in_keyspace(key)));
            if let Ok(Some(id)) = found.await {
                print_note(&format!(
                    "keyspace {DEFAULT_KEYSPACE} has keys that begin with {text}, in region {id}; \
                     --txn --keyspace {DEFAULT_KEYSPACE} means those"
                ));
            }
        }
        Ok(lookup)
    }

    /// Returns the key's region in the default keyspace, if that has transactional keys with this prefix.
    async fn region_in_keyspace(&self, key: Bytes) -> Option<u64> {
        let admin = self.admin.in_keyspace(DEFAULT_KEYSPACE).await.ok()?;
        let region = admin
            .find(KeyKind::Transactional, key.clone())
            .await
            .ok()?
            .pop()?;
        // Most clusters never use the keyspace, and need no scan.
        if region.size_bytes() == 0 {
            return None;
        }
        let options = self.global.transaction_options().keyspace(DEFAULT_KEYSPACE);
        let client = TransactionClient::connect(&self.global.placement, options)
            .await
            .ok()?;
        let mut scan = client
            .snapshot()
            .await
            .ok()?
            .scan(Scan::prefix(key).keys_only().limit(1));
        scan.next().await.ok()?.map(|_| region.id().0)
    }

    /// Says if a key is also the prefix of keys in other regions, which the command leaves alone.
    async fn note_further_regions(&self, key: &str, chosen: &[Region]) -> Result<(), Failure> {
        let mut further = BTreeSet::new();
        for region in chosen {
            let prefix = Selection::prefix(self.global.parse_key(key)?);
            further.extend(ids_of(&self.admin.regions(region.kind(), prefix).await?));
        }
        further.retain(|id| chosen.iter().all(|it| it.id().0 != *id));
        if !further.is_empty() {
            print_note(&format!(
                "keys that begin with {key} can also be in {}, which this command does not change; see \
                 `region list --prefix`",
                format_count(further.len() as u64, "further region")
            ));
        }
        Ok(())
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

/// Parses a region's id. Refuses 0, which requests use for "none".
pub(crate) fn parse_id(digits: &str) -> Result<u64, Failure> {
    let id = digits.parse::<u64>().ok().filter(|it| *it != 0);
    id.ok_or_else(|| Failure::Refused(USAGE.to_owned()))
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
