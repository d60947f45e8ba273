//! Checks access to every RPC and HTTP page for every kind of caller (P1, P3).

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tinykv_command::steps::{Change, Step, StepList, When};
use tinykv_harness::Node;
use tinykv_proto::{export, kvrpcpb as pb, security, store};
use tinykv_tls::Channel;
use tokio::time::Instant;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};

use super::callers::Rank::{self, Administrator, Process, Reader, Stranger, User, Writer};
use super::callers::{Outcome, page};
use super::{Secured, repository};

/// RPCs whose required rank does not depend on the request's contents.
const BY_NAME: &[(Rank, &str, &str)] = &[
    (Stranger, "grpc.health.v1.Health", "Check Watch"),
    (User, "etcdserverpb.KV", "Range"),
    (User, "keyspacepb.Keyspace", "LoadKeyspace"),
    (
        User,
        "pdpb.PD",
        "GetMembers GetClusterInfo Tso GetRegion GetPrevRegion GetRegionByID ScanRegions \
     BatchScanRegions QueryRegion GetStore GetAllStores IsBootstrapped GetGCSafePoint GetClusterConfig GetOperator",
    ),
    (
        Administrator,
        "pdpb.PD",
        "UpdateGCSafePoint UpdateServiceGCSafePoint PutClusterConfig",
    ),
    (
        Process,
        "pdpb.PD",
        "Bootstrap AllocID PutStore StoreHeartbeat RegionHeartbeat AskBatchSplit ReportBatchSplit",
    ),
    (
        User,
        "tikvpb.Tikv",
        "KvCheckTxnStatus KvCleanup BatchCommands",
    ),
    (Administrator, "tikvpb.Tikv", "SplitRegion"),
    (
        Administrator,
        "tinykv.backup.Backup",
        "Start Watch ExportRegion RestoreFile Moment Archive RemoveOthers",
    ),
    (Administrator, "tinykv.backup.Clones", "Manage"),
    (Administrator, "tinykv.check.Check", "CheckRegion"),
    (Process, "tinykv.check.Check", "ReplicaSum"),
    (Administrator, "tinykv.explain.Process", "Examine Timeline"),
    (Process, "tinykv.explain.Activity", "Sample"),
    (User, "tinykv.explain.Activity", "OldLocks"),
    (Process, "tinykv.export.Export", "ReadRegion"),
    (Process, "tinykv.peer.Peer", "Deliver SendSnapshot"),
    (Process, "tinykv.placement.Members", "Greet Join Register"),
    (
        User,
        "tinykv.placement.Placement",
        "Overview ListOperators Explain",
    ),
    (
        Administrator,
        "tinykv.placement.Placement",
        "AddOperator CancelOperator Configure Drain EvictLeaders Scatter GiveUp LabelStore \
     ChangeMembers KeepPrefix Pins ChangeRule RemoveTombstones Backups ArchiveRecord Simulate ExportConfiguration RestoreConfiguration",
    ),
    (
        Process,
        "tinykv.placement.Placement",
        "ReportLockWaits Dashboard",
    ),
    (Administrator, "tinykv.rebuild.Rebuild", "Survey Fence"),
    (Process, "tinykv.rebuild.Rebuild", "Generation"),
    (Administrator, "tinykv.security.Access", "GetPolicy"),
    (User, "tinykv.security.Protection", "Describe"),
    (Process, "tinykv.store.Store", "RawLocking RawReadStored"),
    // `units.rs` checks the grants for its keys.
    (User, "tinykv.store.Store", "RawUnits"),
    // `feeds.rs` checks the grants for its range.
    (User, "tinykv.store.Store", "ReadFeed"),
    (Process, "tinykv.store.Bus", "Link Probe"),
];

/// An RPC's path, its required rank, and an encoded request.
type Row = (String, Rank, Vec<u8>);

macro_rules! rows {
    ($service:literal: $($need:ident $name:ident $package:ident::$message:ident { $($field:ident: $value:expr),* })*) => {
        [$((
            format!("/{}/{}", $service, stringify!($name)),
            $need,
            $package::$message { $($field: $value.into(),)* ..Default::default() }.encode_to_vec(),
        )),*]
    };
}

#[expect(clippy::needless_update, reason = "a row may name all fields")]
pub(super) fn table() -> Vec<Row> {
    const KEY: Bytes = Bytes::from_static(b"a/1");
    let range = || {
        [pb::KeyRange {
            start_key: "a/".into(),
            end_key: "a0".into(),
        }]
    };
    let mutation = |key: &'static str| {
        [pb::Mutation {
            key: key.into(),
            ..Default::default()
        }]
    };
    let step = |change| {
        StepList::one(Step {
            key: KEY,
            when: When::Always,
            change,
            returns_payload: true,
        })
        .encode()
    };
    let mut all = Vec::from(rows! { "tikvpb.Tikv":
        Reader RawGet pb::RawGetRequest { key: KEY }
        Reader RawGetKeyTTL pb::RawGetKeyTtlRequest { key: KEY }
        Reader RawBatchGet pb::RawBatchGetRequest { keys: [KEY] }
        Administrator RawBatchGet pb::RawBatchGetRequest { keys: [KEY, "b/1".into()] }
        Reader RawScan pb::RawScanRequest { start_key: "a/", end_key: "a0" }
        Reader RawScan pb::RawScanRequest { start_key: "a0", end_key: "a/", reverse: true }
        Administrator RawScan pb::RawScanRequest { start_key: "a/" }
        Administrator RawScan pb::RawScanRequest { start_key: KEY, end_key: "a", reverse: true }
        Reader RawBatchScan pb::RawBatchScanRequest { ranges: range() }
        Reader RawChecksum pb::RawChecksumRequest { ranges: range() }
        Writer RawPut pb::RawPutRequest { key: KEY }
        Writer RawBatchPut pb::RawBatchPutRequest { pairs: [pb::KvPair { key: KEY, ..Default::default() }] }
        Writer RawDelete pb::RawDeleteRequest { key: KEY }
        Writer RawBatchDelete pb::RawBatchDeleteRequest { keys: [KEY] }
        Writer RawDeleteRange pb::RawDeleteRangeRequest { start_key: "a/", end_key: "a0" }
        Administrator RawDeleteRange pb::RawDeleteRangeRequest { start_key: "a/", end_key: "a0\0" }
        Writer RawCompareAndSwap pb::RawCasRequest { key: KEY }
        Reader KvGet pb::GetRequest { key: KEY }
        Reader KvBatchGet pb::BatchGetRequest { keys: [KEY] }
        Reader KvScan pb::ScanRequest { start_key: "a/", end_key: "a0" }
        Reader KvScanLock pb::ScanLockRequest { start_key: "a/", end_key: "a0" }
        Reader KvResolveLock pb::ResolveLockRequest { keys: [KEY] }
        Writer KvPrewrite pb::PrewriteRequest { mutations: mutation("a/1"), primary_lock: KEY }
        Administrator KvPrewrite pb::PrewriteRequest { mutations: mutation("b/1"), primary_lock: KEY }
        Administrator KvPrewrite pb::PrewriteRequest { secondaries: ["b/1".into()], primary_lock: KEY }
        Writer KvPessimisticLock pb::PessimisticLockRequest { mutations: mutation("a/1"), primary_lock: KEY }
        Administrator KvPessimisticLock pb::PessimisticLockRequest { mutations: mutation("b/1"), primary_lock: KEY }
        Writer KVPessimisticRollback pb::PessimisticRollbackRequest { keys: [KEY] }
        Writer KvCommit pb::CommitRequest { keys: [KEY] }
        Writer KvBatchRollback pb::BatchRollbackRequest { keys: [KEY] }
        Writer KvTxnHeartBeat pb::TxnHeartBeatRequest { primary_lock: KEY }
        Writer KvCheckSecondaryLocks pb::CheckSecondaryLocksRequest { keys: [KEY] }
        Administrator KvDeleteRange pb::DeleteRangeRequest { start_key: "a/", end_key: "a0" }
        Administrator UnsafeDestroyRange pb::UnsafeDestroyRangeRequest { start_key: "a/", end_key: "a0" }
    });
    all.extend(rows! { "tinykv.store.Store":
        Reader RawCount store::RawCountRequest { start_key: "a/", end_key: "a0" }
        Reader RawGetExpiry store::RawGetExpiryRequest { key: KEY }
        Reader RawValidate store::RawValidateRequest { keys: [store::StampedKey { key: KEY, ..Default::default() }] }
        Writer RawIncrement store::RawIncrementRequest { key: KEY }
        Writer RawAppend store::RawAppendRequest { key: KEY }
        Writer RawPutIf store::RawPutIfRequest { key: KEY }
        Writer RawRemove store::RawRemoveRequest { keys: [KEY] }
        Writer RawExpire store::RawExpireRequest { key: KEY }
        Reader RawTransact store::RawTransactRequest { command: step(Change::Read) }
        Writer RawTransact store::RawTransactRequest { command: step(Change::Remove) }
        Administrator RawTransact store::RawTransactRequest { command: step(Change::Read), has_keyspaces: true }
        Writer RawWrite store::RawWriteRequest { command: step(Change::Remove) }
        Writer RawWrite store::RawWriteRequest { mutations: [store::RawMutation { key: KEY, ..Default::default() }] }
    });
    all.extend(rows! { "tinykv.store.Changes":
        Reader Watch store::WatchRequest { start_key: "a/", end_key: "a0" }
        Administrator Watch store::WatchRequest { start_key: "a/" }
    });
    all.extend(rows! { "tinykv.export.Export":
        Reader Read export::ReadRequest { start_key: "a/", end_key: "a0" }
        Administrator Read export::ReadRequest { start_key: "a/" }
    });
    all.extend(rows! { "tinykv.security.Access":
        Administrator ChangePolicy security::ChangePolicyRequest { steps: r#"[{"add":{"user":"new"}}]"# }
    });
    for (need, service, names) in BY_NAME {
        all.extend(
            names
                .split(' ')
                .map(|name| (format!("/{service}/{name}"), *need, Vec::new())),
        );
    }
    all
}

#[test]
fn every_rpc_is_in_the_access_table() {
    let rows: BTreeSet<String> = table()
        .into_iter()
        .map(|row| row.0)
        .filter(|it| !it.starts_with("/grpc."))
        .collect();
    let mut served = BTreeSet::new();
    for file in repository("proto/src/generated")
        .read_dir()
        .expect("generated code")
    {
        let code = std::fs::read_to_string(file.expect("a file").path()).expect("text");
        let paths = code
            .lines()
            .filter_map(|line| line.trim().strip_prefix("\"/")?.strip_suffix("\" => {"));
        served.extend(paths.map(|path| format!("/{path}")));
    }
    assert_eq!(served.symmetric_difference(&rows).next(), None);
}

#[tokio::test]
async fn each_rpc_and_page_is_served_or_refused_as_the_table_says() {
    let secured = Secured::running().await;
    let [member, store] =
        [Node::Placement(0), Node::Store(0)].map(|it| secured.cluster.address(it));
    for caller in secured.callers().await {
        let mut channels = BTreeMap::new();
        for (path, need, message) in table() {
            for address in servers(&path).iter().map(|it| secured.cluster.address(*it)) {
                // Discard old channels, because the server closes unauthenticated connections after
                // a few seconds.
                channels.retain(|_, (_, made): &mut (_, Instant)| {
                    made.elapsed() < Duration::from_secs(2)
                });
                let endpoint =
                    Endpoint::from_shared(format!("http://{address}")).expect("an address");
                let (channel, _) = channels.entry(address).or_insert_with(|| {
                    (caller.credentials.connect_lazy(&endpoint), Instant::now())
                });
                let outcome = call(channel.clone(), &path, message.clone()).await;
                assert_eq!(
                    outcome,
                    caller.expects(need),
                    "{path} {message:?} by {}",
                    caller.name
                );
            }
        }
        for (address, path, need) in [
            (store, "/livez", Stranger),
            (store, "/readyz", Stranger),
            (store, "/primary", Stranger),
            (store, "/health", Stranger),
            (store, "/metrics", User),
            (member, "/health", Stranger),
            (member, "/metrics", User),
            (member, "/pd/api/v1/regions", User),
            (member, "/", Administrator),
            (member, "/dashboard", Administrator),
            (member, "/dashboard/events?ends-at-once", Administrator),
        ] {
            let answer = page(&caller.credentials, address, path).await;
            let outcome = match answer.split(' ').nth(1) {
                None => Outcome::Disconnected,
                Some("403") if answer.contains("admin") => Outcome::Forbidden,
                Some("401" | "403") => Outcome::Unauthenticated,
                Some("200" | "307" | "400" | "503") => Outcome::Served,
                Some(other) => panic!("{path}: {other}"),
            };
            assert_eq!(outcome, caller.expects(need), "{path} by {}", caller.name);
        }
    }
}

/// Returns the processes that serve an RPC.
pub(crate) fn servers(path: &str) -> &'static [Node] {
    match path.split(['.', '/']).rev().nth(1) {
        Some("Tikv" | "Store" | "Check" | "Backup" | "Activity" | "Changes" | "Bus" | "Export") => {
            &[Node::Store(0)]
        }
        Some("Rebuild") if !path.ends_with("Survey") => &[Node::Store(0)],
        Some("Peer" | "Protection" | "Health" | "Clones" | "Process" | "Rebuild") => {
            &[Node::Store(0), Node::Placement(0)]
        }
        _ => &[Node::Placement(0)],
    }
}

/// Calls an RPC and classifies the result. An error from the service itself counts as served.
pub(super) async fn call(channel: Channel, path: &str, message: Vec<u8>) -> Outcome {
    let mut grpc = tonic::client::Grpc::new(channel);
    if grpc.ready().await.is_err() {
        return Outcome::Disconnected;
    }
    match grpc
        .server_streaming(
            Request::new(message),
            path.parse().expect("a path"),
            Verbatim,
        )
        .await
    {
        Err(status) if status.source().is_some() => Outcome::Disconnected,
        Err(status) if status.code() == Code::Unauthenticated => Outcome::Unauthenticated,
        Err(status) if status.code() == Code::PermissionDenied => Outcome::Forbidden,
        Err(status) if status.code() == Code::Unimplemented => panic!("{path} is not served"),
        _ => Outcome::Served,
    }
}

/// A codec that sends raw bytes as the request and discards responses.
pub(crate) struct Verbatim;

impl Codec for Verbatim {
    type Encode = Vec<u8>;
    type Decode = ();
    type Encoder = Verbatim;
    type Decoder = Verbatim;

    fn encoder(&mut self) -> Verbatim {
        Verbatim
    }

    fn decoder(&mut self) -> Verbatim {
        Verbatim
    }
}

impl Encoder for Verbatim {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        bytes.advance(bytes.remaining());
        Ok(Some(()))
    }
}
