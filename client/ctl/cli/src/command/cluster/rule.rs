//! `rule`: placement rules for the cluster or a prefix.

use bytes::Bytes;
use serde_json::json;
use tinykv_client::admin::Rule;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};
use tinykv_keys::Database;
use tinykv_placement::convert::rules::rule_to_proto;
use tinykv_placement::rules::RuleSummary;
use tinykv_placement::state::PlacementRule;
use tinykv_placement::view::Usage;
use tinykv_proto::placement::ChangeRuleRequest;
use tinykv_proto::placement::change_rule_request::Change;
use tinykv_records::text;

use super::{label, simulate};
use crate::status::request_overview;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum RuleCommand {
    /// List the rules with their inherited parts, whether they are met, and the use of their keys
    List,
    /// Add a rule, or replace the one for the same keys
    #[command(after_help = "\
A prefix covers raw, Redis and transactional keys. A part that is left out is inherited from the rule of \
a shorter prefix, or of the cluster. Labels of the same level are alternatives, as in zone=a,zone=b. \
A rule without parts only makes `rule list` and the metrics show the use of its prefix.")]
    Set {
        #[command(flatten)]
        rule: NewRule,
        /// Only show what would move
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove a rule
    Remove {
        #[command(flatten)]
        scope: Scope,
        /// Only show what would move
        #[arg(long)]
        dry_run: bool,
    },
}

/// The keys of a rule.
#[derive(Debug, clap::Args)]
#[group(required = true)]
pub(crate) struct Scope {
    /// All keys, and the leader of placement
    #[arg(long, conflicts_with_all = ["prefix", "db"])]
    cluster: bool,
    /// The keys with this prefix, in the format of --format
    #[arg(long)]
    prefix: Option<String>,
    /// The keys of this Redis database, from 1 to 15; with --prefix, only some of them
    #[arg(long, alias = "redis-db", value_name = "N", value_parser = clap::value_parser!(i64).range(1..16))]
    db: Option<i64>,
}

/// The flags that describe a rule.
#[derive(Debug, clap::Args)]
pub(crate) struct NewRule {
    #[command(flatten)]
    scope: Scope,
    /// Labels of the stores that lead whenever they can, for example zone=a
    #[arg(long, value_name = "LEVEL=VALUE,…", value_delimiter = ',', value_parser = label::parse)]
    leaders: Vec<(String, String)>,
    /// Number of replicas: 1, 3, 5 or 7; with --cluster, this sets replica_count
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=7))]
    replicas: Option<u32>,
    /// Labels of the only stores that may have replicas
    #[arg(long, value_name = "LEVEL=VALUE,…", value_delimiter = ',', value_parser = label::parse)]
    require: Vec<(String, String)>,
}

impl RuleCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            RuleCommand::List => list(global).await,
            RuleCommand::Set {
                rule,
                dry_run: true,
            } => rule.forecast(global).await,
            RuleCommand::Set { rule, .. } => set(global, &rule.parse(global)?).await,
            RuleCommand::Remove { scope, dry_run } => {
                let rule = PlacementRule {
                    prefix: scope.prefix(global)?,
                    ..PlacementRule::default()
                };
                let exists = if dry_run {
                    global.admin().has_rule(&rule.prefix).await?
                } else {
                    global.admin().remove_rule(rule.prefix.clone()).await?
                };
                let name = rule.name();
                if !exists {
                    return Err(Failure::Refused(format!(
                        "{name} does not exist; see `rule list`"
                    )));
                }
                if dry_run {
                    let change = request(Change::Remove(rule.prefix));
                    return simulate::forecast(global, simulate::Change::Rule(change)).await;
                }
                show(global, &rule, &format!("{name} is removed"));
                Ok(())
            }
        }
    }
}

impl NewRule {
    pub(super) async fn forecast(self, global: &Global) -> Result<(), Failure> {
        let change = Change::Set(rule_to_proto(&self.parse(global)?));
        simulate::forecast(global, simulate::Change::Rule(request(change))).await
    }

    fn parse(self, global: &Global) -> Result<PlacementRule, Failure> {
        Ok(PlacementRule {
            prefix: self.scope.prefix(global)?,
            replicas: self.replicas,
            leaders: self.leaders.into_iter().collect(),
            required: self.require.into_iter().collect(),
        })
    }
}

impl Scope {
    fn prefix(&self, global: &Global) -> Result<Bytes, Failure> {
        let prefix = global.parse_key(self.prefix.as_deref().unwrap_or_default())?;
        match self.db.and_then(|it| Database::new(it)?.raw_key(&prefix)) {
            Some(prefix) => Ok(prefix.into()),
            None if prefix.is_empty() && !self.cluster => Err(Failure::Refused(
                "the prefix is empty: use --cluster for all keys".to_owned(),
            )),
            None => Ok(prefix),
        }
    }
}

fn request(change: Change) -> ChangeRuleRequest {
    ChangeRuleRequest {
        header: None,
        change: Some(change),
    }
}

fn show(global: &Global, rule: &PlacementRule, sentence: &str) {
    global.show(&json!({ "prefix": text::escaped(&rule.prefix) }), sentence);
}

async fn set(global: &Global, rule: &PlacementRule) -> Result<(), Failure> {
    let is_set = global
        .admin()
        .set_rule(Rule::from_proto(rule_to_proto(rule)))
        .await?;
    let (name, parts) = (rule.name(), rule.to_string());
    let sentence = if !is_set {
        format!("{name} exists, and is unchanged; `tinykv-ctl rule list` shows its use")
    } else if parts.is_empty() {
        format!("{name} is set; `tinykv-ctl rule list` shows its use")
    } else {
        format!("{name} is set: {parts}; `tinykv-ctl rule list` shows the progress")
    };
    show(global, rule, &sentence);
    Ok(())
}

async fn list(global: &Global) -> Result<(), Failure> {
    let rules = RuleSummary::all(&request_overview(&global.link(), false).await?);
    if global.output() == Output::Table && rules.is_empty() {
        output::print_line("there are no placement rules");
        return Ok(());
    }
    let or = |text: &str, empty: &str| if text.is_empty() { empty } else { text }.to_owned();
    let header = [
        "prefix",
        "replicas",
        "leaders",
        "required",
        "regions",
        "size",
        "keys",
        "read/s",
        "written/s",
        "state",
    ];
    output::list(global.output(), &rules, &header, |it| {
        let used = |cell: fn(Usage) -> String| it.usage.map_or("-".to_owned(), cell);
        vec![
            or(&it.prefix, "(cluster)"),
            it.replicas.to_string(),
            or(&it.leaders, "-"),
            or(&it.required, "-"),
            it.usage.map_or(it.regions, |it| it.regions).to_string(),
            used(|it| output::format_size(it.size_bytes)),
            used(|it| it.keys.to_string()),
            used(|it| output::format_size(it.read_bytes_per_second)),
            used(|it| output::format_size(it.written_bytes_per_second)),
            it.state.clone(),
        ]
    });
    if global.output() == Output::Table && rules.iter().any(|it| it.usage.is_some()) {
        output::print_note("sizes and numbers of keys are estimates");
    }
    Ok(())
}
