//! Parsing and printing of grants.

use serde::Serialize;
use tinykv_access::{Grant, Level, Scope};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_keys::Database;
use tinykv_proto::keyspacepb::LoadKeyspaceRequest;

#[derive(Debug, clap::Args)]
pub(crate) struct GrantArgs {
    /// Level of the grant; each level includes the lower ones
    #[arg(value_enum)]
    level: Option<LevelArg>,
    /// Apply to the keys with this prefix
    #[arg(long, value_name = "PREFIX", requires = "level")]
    prefix: Option<String>,
    /// Apply to the keys of this keyspace; combine with --prefix for a subset
    #[arg(long, value_name = "NAME", requires = "level")]
    keyspace: Option<String>,
    /// Apply to the keys of this Redis database, 1 to 15; combine with --prefix for a subset
    #[arg(long, alias = "db", value_name = "N", requires = "level", conflicts_with_all = ["keyspace", "cluster"], value_parser = database)]
    redis_db: Option<Database>,
    /// Apply to all keys; with admin, also to the cluster itself
    #[arg(long, requires = "level", conflicts_with_all = ["prefix", "keyspace"])]
    cluster: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum LevelArg {
    Read,
    Write,
    Admin,
}

/// A grant as printed in a list. A grant with neither keyspace nor prefix applies to the cluster.
#[derive(Serialize)]
pub(crate) struct GrantRow {
    level: Level,
    keyspace: Option<u32>,
    prefix: Option<String>,
    #[serde(skip)]
    sentence: String,
}

impl GrantArgs {
    /// Returns the grant that the arguments describe, or `None` if no level was given.
    pub(crate) async fn grant(&self, global: &Global) -> Result<Option<Grant>, Failure> {
        let level = match self.level {
            None => return Ok(None),
            Some(LevelArg::Read) => Level::Read,
            Some(LevelArg::Write) => Level::Write,
            Some(LevelArg::Admin) => Level::Admin,
        };
        let mut prefix = self
            .prefix
            .as_ref()
            .map(|it| global.parse_key(it))
            .transpose()?;
        if let Some(database) = self.redis_db {
            prefix = database
                .raw_key(&prefix.unwrap_or_default())
                .map(Into::into);
        }
        let scope = match (self.keyspace.clone(), prefix) {
            (Some(name), prefix) => {
                let request = LoadKeyspaceRequest { header: None, name };
                let keyspace = global.link().call_until_answered(request).await?.keyspace;
                Scope::Keyspace {
                    id: keyspace.unwrap_or_default().id,
                    prefix: prefix.unwrap_or_default().into(),
                }
            }
            (None, Some(prefix)) => Scope::Prefix(prefix.into()),
            (None, None) if self.cluster => Scope::Cluster,
            (None, None) => return Err(incomplete_grant_error()),
        };
        Ok(Some(Grant { level, scope }))
    }
}

impl GrantRow {
    pub(crate) fn from_grants(global: &Global, grants: &[Grant]) -> Vec<GrantRow> {
        let printed = |grant: &Grant| {
            let (keyspace, prefix) = match &grant.scope {
                Scope::Cluster => (None, None),
                Scope::Prefix(prefix) => (None, Some(prefix)),
                Scope::Keyspace { id, prefix } => (Some(*id), Some(prefix)),
            };
            let prefix = prefix.map(|it| String::from_utf8_lossy_owned(global.format.print(it)));
            GrantRow {
                level: grant.level,
                keyspace,
                prefix,
                sentence: grant.to_string(),
            }
        };
        grants.iter().map(printed).collect()
    }

    /// Formats grants as one table cell.
    pub(crate) fn format_cell(grants: &[GrantRow]) -> String {
        grants
            .iter()
            .map(|it| &*it.sentence)
            .collect::<Vec<_>>()
            .join(", ")
    }
}

fn database(text: &str) -> Result<Database, &'static str> {
    let number = text.parse().ok().filter(|number| *number > 0);
    number
        .and_then(Database::new)
        .ok_or("give 1 to 15; for keys of database 0, give only --prefix")
}

pub(crate) fn incomplete_grant_error() -> Failure {
    Failure::Refused(
        "a grant is read, write or admin with --prefix, --keyspace or --cluster".to_owned(),
    )
}
