//! Walks the tables of Redis commands and RPCs. Each refusal and each administrative call must leave
//! a readable line in the audit log, or be listed here as a mere read (P4).

use std::collections::BTreeSet;

use prost::Message;
use serde_json::Value;
use tinykv_proto::{archive, backup, explain, export, kvrpcpb, metapb, pdpb, placement, security};
use tonic::transport::Endpoint;

use super::callers::Rank::{self, Administrator};
use super::callers::{Outcome, exchange};
use super::{Secured, redis, redis_types, rpcs};

/// The beginnings of the administrators' Redis rows that only read, or only name others' keys.
const UNRECORDED_COMMANDS: &str = "scan, keys, randomkey, dbsize, mget, mset, lcs, rename, copy, move, \
    sunionstore, lmove, select, publish, subscribe, psubscribe, pubsub, eval, fcall, multi; get, \
    multi; set, multi; acl list, acl users, acl list, acl getuser, acl dryrun, function list, function dump";

/// The administrators' RPCs that only read, or whose rows only name others' keys.
const UNRECORDED_RPCS: &str = "Watch Archive CheckRegion Timeline Simulate GetPolicy RawBatchGet RawScan \
    KvPrewrite KvPessimisticLock RawTransact";

/// The RPCs that need a backup or a stopped placement. `backups` and `rebuild` check their lines.
const RPCS_OF_OTHER_TESTS: &str = "RestoreConfiguration Fence";

/// A value or a library's code, which no line may contain.
const VALUE: &str = "confidential";

impl Secured {
    fn audit_lines(&self) -> Vec<Value> {
        let text = self.text("placement-1/audit.log") + &self.text("store-1/audit.log");
        assert!(!text.contains(VALUE), "{text}");
        // The last line of a file may be incomplete.
        let lines = text.lines().filter_map(|it| serde_json::from_str(it).ok());
        lines.collect()
    }

    /// Returns the actions of a user's changes.
    fn changes_by(&self, user: &str) -> Vec<String> {
        let lines = self.audit_lines().into_iter();
        let own = lines.filter(|it| it["event"] == "change" && it["user"] == user);
        let actions = Vec::from_iter(own.filter_map(|it| Some(it["action"].as_str()?.to_owned())));
        for action in &actions {
            let is_dump = ["{", "[", "Some(", "None"]
                .iter()
                .any(|it| action.contains(it));
            assert!(!is_dump, "{action}");
        }
        actions
    }

    /// Waits for the line of an administrator's change that begins with `action`.
    pub(super) async fn await_change(&self, action: &str) {
        let is_recorded = async || {
            let changes = self.changes_by("admin");
            changes.iter().any(|it| it.starts_with(action))
        };
        self.until(action, is_recorded).await;
    }

    /// Waits until the lines and their counts add up to a user's refusals. Returns the lines.
    async fn await_refusals(&self, user: &str, expected: usize) -> Vec<Value> {
        let lines = || {
            let all = self.audit_lines().into_iter();
            Vec::from_iter(all.filter(|it| it["event"] == "refusal" && it["user"] == user))
        };
        let count = |it: &Value| it["count"].as_u64().unwrap_or(1) as usize;
        let total = || lines().iter().map(count).sum::<usize>();
        self.until("all refusals are recorded", async || total() >= expected)
            .await;
        assert_eq!(total(), expected, "{:#?}", lines());
        lines()
    }

    async fn redis(&self, user: &str, commands: &str) -> String {
        let request = format!("{commands}; quit; ").replace("; ", "\r\n");
        exchange(&self.certificate(user), &self.cluster.resp()[0], &request).await
    }

    /// Calls an RPC of the first process that serves it.
    async fn rpc(&self, user: &str, path: &str, message: Vec<u8>) -> Outcome {
        let address = self.cluster.address(rpcs::servers(path)[0]);
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
        rpcs::call(
            self.certificate(user).connect_lazy(&endpoint),
            path,
            message,
        )
        .await
    }
}

fn redis_rows() -> impl Iterator<Item = (Rank, &'static str)> {
    let rows = redis::rows().chain(redis_types::rows());
    rows.filter(|(need, _)| *need > Rank::Stranger)
}

#[tokio::test]
async fn each_administrative_redis_command_and_each_refusal_is_recorded() {
    let secured = Secured::running().await;
    secured.done("cert issue other").await;
    let library = format!(
        "function load \"#!lua name=lib\\n-- {VALUE}\\n \
         redis.register_function('get', function(_, words) return redis.call('get', words[1]) end)\""
    );
    secured.redis("admin", &library).await;
    secured.await_change("FUNCTION LOAD lib").await;

    let all = Vec::from_iter(redis_rows().map(|it| it.1)).join("; ");
    let refused = secured
        .redis("other", &all)
        .await
        .matches("-NOPERM")
        .count();
    assert!(refused > 200, "{refused}");
    let lines = secured.await_refusals("other", refused).await;
    assert!(lines.iter().any(|it| it["count"].is_u64()), "{lines:#?}");

    // Lines keep their order, so that of the marker follows any line of the row.
    const MARKER: &str = "CONFIG SET slowlog-log-slower-than";
    let rows = Vec::from_iter(redis_rows().filter(|it| it.0 == Administrator));
    for row in ["ping"].into_iter().chain(rows.iter().map(|it| it.1)) {
        secured
            .redis("admin", &format!("{row}; {MARKER} 9999"))
            .await;
    }
    let is_marker = |action: &String| action.starts_with(MARKER);
    let markers = || secured.changes_by("admin").into_iter().filter(is_marker);
    secured
        .until("the last marker", async || markers().count() > rows.len())
        .await;
    let changes = secured.changes_by("admin");
    for ((_, row), actions) in rows.iter().zip(changes.split(is_marker).skip(1)) {
        let is_read = UNRECORDED_COMMANDS
            .split(", ")
            .any(|it| row.starts_with(it));
        assert_eq!(actions.len(), usize::from(!is_read), "{row}: {actions:?}");
        let command = row.trim_start_matches("multi; ").split([' ', ';']).next();
        let command = command.expect("a word").to_uppercase();
        assert!(actions.iter().all(|it| it.starts_with(&command)), "{row}");
    }

    let starts = secured
        .audit_lines()
        .into_iter()
        .filter(|it| it["event"] == "start");
    assert_eq!(
        starts.count(),
        changes.iter().filter(|it| it.starts_with("FLUSH")).count()
    );

    let broken = format!("function load \"#!lua name=broken\\nlocal a '{VALUE}' {VALUE}\"");
    assert!(secured.redis("admin", &broken).await.contains(VALUE));
    secured.await_change("FUNCTION LOAD broken").await;
}

#[tokio::test]
async fn a_script_that_catches_its_refusal_is_recorded_once_however_often_it_runs() {
    let secured = Secured::running().await;
    secured.done("region split a/m --wait").await;
    // A search, a long loop and a second region each make the leader run the script again.
    let rests = [
        "",
        "redis.call('keys','a/*')",
        "for i=1,2e6 do end",
        "redis.call('set','a/1',1) redis.call('set','a/z',1)",
    ];
    for rest in rests {
        let script = format!("redis.pcall('set','b/1',ARGV[1]) {rest} return 7");
        let command = format!("eval \"{script}\" 1 a/1 {VALUE}");
        assert_eq!(secured.redis("writer", &command).await, ":7\r\n+OK\r\n");
    }
    // The line of this refusal follows all others.
    secured.redis("writer", &format!("set c/1 {VALUE}")).await;
    let is_last = |line: &Value| line["action"] == "set";
    secured
        .until("the last refusal", async || {
            secured.audit_lines().iter().any(is_last)
        })
        .await;
    let lines = secured.await_refusals("writer", rests.len() + 1).await;
    for line in lines.iter().filter(|it| !is_last(it)) {
        let [action, error] = ["action", "error"].map(|it| line[it].as_str().expect("text"));
        assert!(action.starts_with("evalsha "), "{line}");
        assert!(error.contains("lacks write on key `b/1`"), "{line}");
    }
}

/// Builds the rows of [`rpc_changes`].
macro_rules! changes {
    ($($name:ident $package:ident::$message:ident { $($field:ident: $value:expr),* } => $action:literal)*) => {
        vec![$((
            stringify!($name),
            $package::$message { $($field: $value.into(),)* ..Default::default() }.encode_to_vec(),
            $action,
        )),*]
    };
}

/// Returns the name of each RPC that changes something, a request, and the beginning of its action.
/// Most requests fail, which is recorded too.
#[expect(clippy::needless_update, reason = "a row may name all fields")]
fn rpc_changes() -> Vec<(&'static str, Vec<u8>, &'static str)> {
    let split = placement::add_operator_request::Action::Split(placement::SplitAtKeys {
        keys: vec!["k\n".into()],
    });
    let label = metapb::StoreLabel {
        key: "zone".into(),
        value: "a".into(),
    };
    let rule = placement::change_rule_request::Change::Remove("shop/".into());
    let member = placement::change_members_request::Change::Remove(99);
    let schedule = placement::backups_request::Change::Schedule(Default::default());
    let record = archive::Record {
        revision: 1,
        target: Some(archive::Target {
            url: "file:///dev/null/archive".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    changes! {
        AddOperator placement::AddOperatorRequest { region_id: 99u64, action: split } => "split region 99 at `k\\n`"
        CancelOperator placement::CancelOperatorRequest { operator_id: 99u64 } => "cancel operator 99"
        Configure placement::ConfigureRequest { name: "hot_limit", value: "9" } => "set hot_limit to 9"
        Drain placement::DrainRequest { store_id: 99u64, leaving: placement::Leaving::Begin } => "drain store 99"
        EvictLeaders placement::EvictLeadersRequest { store_id: 99u64, eviction: placement::Eviction::Begin } => "evict"
        Scatter placement::ScatterRequest { begin: true } => "scatter all regions"
        GiveUp placement::GiveUpRequest { confirmed: [placement::LostRange::default()] } => "give up the keys"
        LabelStore placement::LabelStoreRequest { store_id: 99u64, labels: [label] } => "label store 99 with zone=a"
        ChangeMembers placement::ChangeMembersRequest { change: member } => "remove member 99"
        KeepPrefix placement::KeepPrefixRequest { keeping: placement::Keeping::End, prefix: "k" } => "stop keeping"
        Pins placement::PinsRequest { release: [bytes::Bytes::from("k")] } => "release the pins at `k`"
        ChangeRule placement::ChangeRuleRequest { change: rule } => "remove the rule for `shop/`"
        RemoveTombstones placement::RemoveTombstonesRequest {} => "remove all tombstones"
        Backups placement::BackupsRequest { change: schedule } => "stop the schedule of backups"
        ExportConfiguration placement::ExportConfigurationRequest { with_users: true } => "export the users"
        PutClusterConfig pdpb::PutClusterConfigRequest {} => "set replica_count"
        UpdateGCSafePoint pdpb::UpdateGcSafePointRequest {} => "raise the safe point"
        UpdateServiceGCSafePoint pdpb::UpdateServiceGcSafePointRequest { service_id: "s" } => "release the history"
        ChangePolicy security::ChangePolicyRequest { steps: r#"[{"add":{"user":"new"}}]"# } => "add user new"
        SplitRegion kvrpcpb::SplitRegionRequest {} => "ask for a split"
        RawDeleteRange kvrpcpb::RawDeleteRangeRequest { start_key: "a/", end_key: "a0" } => "delete the raw keys from `a/` to `a0`"
        KvDeleteRange kvrpcpb::DeleteRangeRequest { start_key: "b/" } => "delete the MVCC keys from `b/` to the last"
        UnsafeDestroyRange kvrpcpb::UnsafeDestroyRangeRequest { start_key: "c/", end_key: "c0" } => "delete the MVCC keys from `c/`"
        Start backup::StartRequest { url: format!("s3://id:{VALUE}@bucket") } => "backup to an invalid URL"
        ExportRegion backup::ExportRegionRequest { url: "file:///dev/null/b" } => "export the keys"
        Read export::ReadRequest { start_key: "d/", end_key: "d0" } => "export the raw keys from `d/` to `d0`"
        RestoreFile backup::RestoreFileRequest { url: "file:///dev/null/b", file: backup::File::default(), writes: true, prefix: "a/", new_prefix: "b/" }
            => "restore file:///dev/null/b/data/ from the prefix `a/` to the prefix `b/`"
        RemoveOthers backup::RemoveOthersRequest { writes: true } => "remove the raw keys"
        Moment backup::MomentRequest { step: backup::Step::Pause } => "pause writes"
        Manage backup::ManageRequest { action: backup::CloneAction::Stop, name: "copy" } => "stop clone copy"
        Examine explain::ExamineRequest { log_level: "info" } => "set the log level to info"
        Survey explain::ExamineRequest {} => "read placement's state"
        ArchiveRecord placement::ArchiveRecordRequest { record: record } => "archive: serve clients, archive to"
    }
}

fn name(path: &str) -> &str {
    path.rsplit('/').next().expect("a name")
}

#[test]
fn every_administrative_rpc_has_an_action_or_is_a_mere_read() {
    let listed = [UNRECORDED_RPCS, RPCS_OF_OTHER_TESTS].map(|it| it.split(' '));
    let changes = rpc_changes().into_iter().map(|it| it.0);
    let listed = BTreeSet::from_iter(listed.into_iter().flatten().chain(changes));
    for (path, need, _) in rpcs::table() {
        assert!(
            need != Administrator || listed.contains(name(&path)),
            "{path}"
        );
    }
}

#[tokio::test]
async fn each_administrative_rpc_and_each_refusal_is_recorded() {
    let secured = Secured::running().await;
    secured.done("cert issue other").await;
    let (table, mut refused) = (rpcs::table(), 0);
    for (path, _, message) in &table {
        let outcome = secured.rpc("other", path, message.clone()).await;
        refused += usize::from(outcome == Outcome::Forbidden);
    }
    assert!(refused > 80, "{refused}");
    secured.await_refusals("other", refused).await;

    for (rpc, message, action) in rpc_changes() {
        let (path, ..) = table.iter().find(|it| name(&it.0) == rpc).expect(rpc);
        assert_eq!(secured.rpc("admin", path, message).await, Outcome::Served);
        secured.await_change(action).await;
    }
}
