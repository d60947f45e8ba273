//! Grants as they are typed and printed.

use serde::Serialize;
use tinykv_access::{Grant, Level, Scope};
use tinykv_proto::keyspacepb::LoadKeyspaceRequest;

use super::{Failure, Global};

#[derive(Debug, clap::Args)]
pub(super) struct GrantArgs {
    /// Level of the grant; each includes those before it
    #[arg(value_enum)]
    level: Option<LevelArg>,
    /// On the keys that begin with this
    #[arg(long, value_name = "PREFIX", requires = "level")]
    prefix: Option<String>,
    /// On the keys of this keyspace; with --prefix, on a part of them
    #[arg(long, value_name = "NAME", requires = "level")]
    keyspace: Option<String>,
    /// On all keys; with admin, on the cluster itself
    #[arg(long, requires = "level", conflicts_with_all = ["prefix", "keyspace"])]
    cluster: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum LevelArg {
    Read,
    Write,
    Admin,
}

/// A grant in a list. Without a keyspace and a prefix it is one on the cluster.
#[derive(Serialize)]
pub(super) struct Printed {
    level: Level,
    keyspace: Option<u32>,
    prefix: Option<String>,
    #[serde(skip)]
    sentence: String,
}

impl GrantArgs {
    /// The grant, if a level is given.
    pub(super) async fn grant(&self, global: &Global) -> Result<Option<Grant>, Failure> {
        let level = match self.level {
            None => return Ok(None),
            Some(LevelArg::Read) => Level::Read,
            Some(LevelArg::Write) => Level::Write,
            Some(LevelArg::Admin) => Level::Admin,
        };
        let prefix = self.prefix.as_ref().map(|it| global.key(it)).transpose()?;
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
            (None, None) => return Err(incomplete()),
        };
        Ok(Some(Grant { level, scope }))
    }
}

impl Printed {
    pub(super) fn all(global: &Global, grants: &[Grant]) -> Vec<Printed> {
        let printed = |grant: &Grant| {
            let (keyspace, prefix) = match &grant.scope {
                Scope::Cluster => (None, None),
                Scope::Prefix(prefix) => (None, Some(prefix)),
                Scope::Keyspace { id, prefix } => (Some(*id), Some(prefix)),
            };
            let prefix =
                prefix.map(|it| String::from_utf8_lossy(&global.format.print(it)).into_owned());
            Printed {
                level: grant.level,
                keyspace,
                prefix,
                sentence: grant.to_string(),
            }
        };
        grants.iter().map(printed).collect()
    }

    /// The cell of a table.
    pub(super) fn cell(grants: &[Printed]) -> String {
        grants
            .iter()
            .map(|it| &*it.sentence)
            .collect::<Vec<_>>()
            .join(", ")
    }
}

pub(super) fn incomplete() -> Failure {
    Failure::Refused(
        "a grant is read, write or admin with --prefix, --keyspace or --cluster".to_owned(),
    )
}
