//! `rule`: placement rules for the cluster or a prefix.

use bytes::Bytes;
use serde_json::json;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};
use tinykv_keys::Database;
use tinykv_placement::convert::rules::rule_to_proto;
use tinykv_placement::rules::RuleSummary;
use tinykv_placement::state::PlacementRule;
use tinykv_placement::view::Usage;
use tinykv_proto::placement::change_rule_request::Change;
use tinykv_proto::placement::{ChangeRuleRequest, OverviewRequest};
use tinykv_records::text;

use super::{label, simulate};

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
                // Placement accepts the removal of a missing rule, so that the call can be repeated.
                if !exists(global, &rule).await? {
                    return Err(Failure::Refused(format!(
                        "{} does not exist; see `rule list`",
                        rule.name()
                    )));
                }
                let change = Change::Remove(rule.prefix.clone());
                if dry_run {
                    simulate::forecast(global, simulate::Change::Rule(request(change))).await
                } else {
                    apply(
                        global,
                        &rule,
                        change,
                        &format!("{} is removed", rule.name()),
                    )
                    .await
                }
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

async fn apply(
    global: &Global,
    rule: &PlacementRule,
    change: Change,
    sentence: &str,
) -> Result<(), Failure> {
    global.link().call_until_answered(request(change)).await?;
    global.show(&json!({ "prefix": text::escaped(&rule.prefix) }), sentence);
    Ok(())
}

async fn set(global: &Global, rule: &PlacementRule) -> Result<(), Failure> {
    let (name, parts) = (rule.name(), rule.to_string());
    let sentence = if !parts.is_empty() {
        format!("{name} is set: {parts}; `tinykv-ctl rule list` shows the progress")
    } else if exists(global, rule).await? {
        // A request to measure a prefix must not release its replicas.
        let sentence =
            format!("{name} exists, and is unchanged; `tinykv-ctl rule list` shows its use");
        global.show(&json!({ "prefix": text::escaped(&rule.prefix) }), &sentence);
        return Ok(());
    } else {
        format!("{name} is set; `tinykv-ctl rule list` shows its use")
    };
    apply(global, rule, Change::Set(rule_to_proto(rule)), &sentence).await
}

async fn exists(global: &Global, rule: &PlacementRule) -> Result<bool, Failure> {
    let rules = summaries(global).await?;
    Ok(rules.iter().any(|it| it.name == rule.name()))
}

async fn summaries(global: &Global) -> Result<Vec<RuleSummary>, Failure> {
    let overview = global
        .link()
        .call_until_answered(OverviewRequest::default())
        .await?;
    Ok(RuleSummary::all(&overview))
}

async fn list(global: &Global) -> Result<(), Failure> {
    let rules = summaries(global).await?;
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
    Ok(())
}
