//! The access level that each RPC and page requires. A process with certificates does not serve a
//! path without a rule.

use tinykv_access::Grant;

use super::{Denial, Session};

/// The minimum access level that a caller must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequiredAccess {
    Nothing,
    /// Any user. The service checks the keys or the changes in the request.
    User,
    Administrator,
    Process,
}

impl RequiredAccess {
    pub(crate) fn for_path(path: &str) -> Option<RequiredAccess> {
        Some(match path.rsplit_once('/')? {
            ("", "health" | "livez" | "readyz" | "primary")
            | ("/grpc.health.v1.Health", "Check" | "Watch") => RequiredAccess::Nothing,

            ("/tinykv.peer.Peer" | "/tinykv.placement.Members" | "/tinykv.store.Bus", _)
            | ("/tinykv.store.Store", "RawLocking")
            | ("/tinykv.check.Check", "ReplicaSum")
            | ("/tinykv.export.Export", "ReadRegion")
            | ("/tinykv.placement.Placement", "ReportLockWaits" | "Dashboard")
            | ("/tinykv.explain.Activity", "Sample")
            | ("/tinykv.rebuild.Rebuild", "Generation")
            | (
                "/pdpb.PD",
                "Bootstrap" | "AllocID" | "PutStore" | "StoreHeartbeat" | "RegionHeartbeat"
                | "AskBatchSplit" | "ReportBatchSplit",
            ) => RequiredAccess::Process,

            ("/tinykv.placement.Placement", "Overview" | "ListOperators" | "Explain")
            | ("/tinykv.explain.Activity", "OldLocks") => RequiredAccess::User,

            (
                "/tinykv.placement.Placement" | "/tinykv.backup.Backup" | "/tinykv.backup.Clones",
                _,
            )
            | ("/tikvpb.Tikv", "SplitRegion")
            | ("/tinykv.rebuild.Rebuild", "Survey" | "Fence")
            | ("/tinykv.check.Check", "CheckRegion")
            | ("/tinykv.explain.Process" | "/dashboard", _)
            | ("", "" | "dashboard")
            | ("/pdpb.PD", "UpdateGCSafePoint" | "UpdateServiceGCSafePoint" | "PutClusterConfig") => {
                RequiredAccess::Administrator
            }

            ("/tikvpb.Tikv" | "/tinykv.store.Store" | "/tinykv.store.Changes", _)
            | ("/tinykv.export.Export", "Read")
            | ("", "metrics")
            | ("/pd/api/v1", "regions")
            | ("/etcdserverpb.KV", "Range")
            | ("/keyspacepb.Keyspace", "LoadKeyspace")
            | ("/tinykv.security.Access", "GetPolicy" | "ChangePolicy")
            | ("/tinykv.security.Protection", "Describe")
            | (
                "/pdpb.PD",
                "GetMembers" | "GetClusterInfo" | "Tso" | "GetRegion" | "GetPrevRegion"
                | "GetRegionByID" | "ScanRegions" | "BatchScanRegions" | "QueryRegion" | "GetStore"
                | "GetAllStores" | "IsBootstrapped" | "GetGCSafePoint" | "GetClusterConfig"
                | "GetOperator",
            ) => RequiredAccess::User,

            _ => return None,
        })
    }

    pub(crate) fn check(self, session: &Session) -> Result<(), Denial> {
        match self {
            RequiredAccess::Nothing => Ok(()),
            RequiredAccess::User => session.check_authenticated(),
            RequiredAccess::Administrator => session.check_grant(&Grant::EVERYTHING),
            RequiredAccess::Process => session.check_process(),
        }
    }
}
