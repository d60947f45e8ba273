//! The keys that each request accesses, and the access level that its caller needs on them. Every
//! request needs an entry here, because [`Call`](super::call::Call) requires one.

use std::iter::once;

use bytes::Bytes;
use tinykv_access::Family::{self, Transactional};
use tinykv_access::Grant;
use tinykv_access::Level::{self, Admin, Read, Write};
use tinykv_machine::space::Space;
use tinykv_process::security::{Denial, Session};
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::{archive, backup, feed, kvrpcpb as pb, store};

use super::request::{self, complete_ranges, scan_order};
use super::{Calls, convert};

/// A request whose caller can be authorized before anything is read or proposed.
pub trait Authorize {
    /// The request's name in the audit log.
    const NAME: &'static str;

    /// Refuses a caller that lacks a grant.
    fn check(&self, session: &Session) -> Result<(), Denial>;
}

impl Calls {
    pub(crate) fn authorize<G: Authorize>(&self, request: &G) -> Result<(), Denial> {
        match &self.session {
            Some(session) if session.guard().has_tls() => request
                .check(session)
                .map_err(|denial| session.record_denial(G::NAME, denial)),
            _ => Ok(()),
        }
    }

    /// Returns whether the caller has `level` access to a transactional key that its request does
    /// not name.
    pub(crate) fn has_access(&self, level: Level, key: &[u8]) -> bool {
        self.session
            .iter()
            .all(|it| it.check_keys(level, Transactional, [key]).is_ok())
    }
}

/// A caller, and the key family of its request.
struct AccessCheck<'a>(&'a Session, Family);

impl AccessCheck<'_> {
    fn keys<'k>(
        &self,
        level: Level,
        keys: impl IntoIterator<Item = &'k Bytes>,
    ) -> Result<(), Denial> {
        self.0.check_keys(level, self.1, keys)
    }

    fn range(&self, level: Level, lower: &[u8], upper: &[u8]) -> Result<(), Denial> {
        self.0.check_range(level, self.1, lower, upper)
    }

    fn scan(&self, start: &[u8], end: &[u8], is_reverse: bool) -> Result<(), Denial> {
        if is_reverse {
            self.range(Read, end, start)
        } else {
            self.range(Read, start, end)
        }
    }

    /// Authorizes a transaction's reads and writes. An undecodable command is refused later, as
    /// malformed.
    fn transaction(&self, command: &Bytes) -> Result<(), Denial> {
        request::decode_steps(command).map_or(self.0.check_authenticated(), |transaction| {
            self.keys(Read, transaction.keys())?;
            self.keys(
                Write,
                transaction
                    .steps
                    .iter()
                    .flat_map(|step| step.written_keys()),
            )
        })
    }
}

fn raw(context: Option<&pb::Context>) -> Family {
    match convert::request_space(context) {
        Ok(Space::Keyspace) => Family::KeyspaceRaw,
        Ok(Space::Plain) | Err(_) => Family::Raw,
    }
}

fn transactional(_: Option<&pb::Context>) -> Family {
    Transactional
}

fn keys_of(mutations: &[pb::Mutation]) -> impl Iterator<Item = &Bytes> {
    mutations.iter().map(|mutation| &mutation.key)
}

/// Implements `Authorize` for requests. A macro is needed because the messages share fields but no
/// type.
macro_rules! guarded {
    ($family:ident, |$it:ident, $needs:ident| $($package:ident::$request:ident => $check:expr,)*) => {$(
        impl Authorize for $package::$request {
            const NAME: &'static str = stringify!($request);

            fn check(&self, session: &Session) -> Result<(), Denial> {
                let $it = self;
                let $needs = AccessCheck(session, $family($it.context.as_ref()));
                $check
            }
        }
    )*};
}

guarded! { raw, |it, needs|
    pb::RawGetRequest => needs.keys(Read, [&it.key]),
    pb::RawGetKeyTtlRequest => needs.keys(Read, [&it.key]),
    pb::RawBatchGetRequest => needs.keys(Read, &it.keys),
    pb::RawScanRequest => needs.scan(&it.start_key, &it.end_key, it.reverse),
    pb::RawBatchScanRequest => complete_ranges(&it.ranges, scan_order(it.reverse))
        .iter()
        .try_for_each(|range| needs.scan(&range.start_key, &range.end_key, it.reverse)),
    pb::RawChecksumRequest => it.ranges
        .iter()
        .try_for_each(|range| needs.range(Read, &range.start_key, &range.end_key)),
    pb::RawPutRequest => needs.keys(Write, [&it.key]),
    pb::RawBatchPutRequest => needs.keys(Write, it.pairs.iter().map(|pair| &pair.key)),
    pb::RawDeleteRequest => needs.keys(Write, [&it.key]),
    pb::RawBatchDeleteRequest => needs.keys(Write, &it.keys),
    pb::RawDeleteRangeRequest => needs.range(Write, &it.start_key, &it.end_key),
    pb::RawCasRequest => needs.keys(Write, [&it.key]),
    store::RawCountRequest => needs.range(Read, &it.start_key, &it.end_key),
    store::RawGetExpiryRequest => needs.keys(Read, [&it.key]),
    store::RawIncrementRequest => needs.keys(Write, [&it.key]),
    store::RawAppendRequest => needs.keys(Write, [&it.key]),
    store::RawPutIfRequest => needs.keys(Write, [&it.key]),
    store::RawRemoveRequest => needs.keys(Write, &it.keys),
    store::RawExpireRequest => needs.keys(Write, [&it.key]),
    store::RawTransactRequest => if it.has_keyspaces {
        AccessCheck(needs.0, Family::KeyspaceRaw).transaction(&it.command)
    } else {
        needs.transaction(&it.command)
    },
    store::RawWriteRequest => needs
        .keys(Write, it.mutations.iter().map(|mutation| &mutation.key))
        .and_then(|()| needs.transaction(&it.command)),
    store::RawLockingRequest => needs.0.check_process(),
    store::RawReadStoredRequest => needs.0.check_process(),
    store::RawValidateRequest => needs.keys(Read, it.keys.iter().map(|read| &read.key)),
    // Each key is checked when a command accesses it.
    store::RawUnitsRequest => needs.0.check_authenticated(),
    // The range is checked before and after the read waits.
    feed::ReadFeedRequest => needs.0.check_authenticated(),
    archive::ArchiveRequest => match it.step {
        None | Some(Step::Inspect(_)) => needs.0.check_grant(&Grant::EVERYTHING),
        Some(_) => needs.0.check_process(),
    },
    backup::ExportRegionRequest => needs.0.check_grant(&Grant::EVERYTHING),
    backup::RemoveOthersRequest => needs.0.check_grant(&Grant::EVERYTHING),
    backup::RestoreFileRequest => needs.0.check_grant(&Grant::EVERYTHING),
}

guarded! { transactional, |it, needs|
    pb::GetRequest => needs.keys(Read, [&it.key]),
    pb::BatchGetRequest => needs.keys(Read, &it.keys),
    pb::ScanRequest => needs.scan(&it.start_key, &it.end_key, it.reverse),
    pb::ScanLockRequest => needs.range(Read, &it.start_key, &it.end_key),
    // The caller also needs access to the keys that a lock names, because stores act on them with
    // their own rights.
    pb::PrewriteRequest => needs
        .keys(Write, keys_of(&it.mutations).chain(once(&it.primary_lock)).chain(&it.secondaries)),
    pb::PessimisticLockRequest => needs.keys(Write, keys_of(&it.mutations).chain(once(&it.primary_lock))),
    pb::CommitRequest => needs.keys(Write, &it.keys),
    pb::BatchRollbackRequest => needs.keys(Write, &it.keys),
    pb::PessimisticRollbackRequest => needs.keys(Write, &it.keys),
    pb::TxnHeartBeatRequest => needs.keys(Write, [&it.primary_lock]),
    pb::CheckSecondaryLocksRequest => needs.keys(Write, &it.keys),
    // Both remove the history of the keys too.
    pb::DeleteRangeRequest => needs.range(Admin, &it.start_key, &it.end_key),
    pb::UnsafeDestroyRangeRequest => needs.range(Admin, &it.start_key, &it.end_key),
    // A reader must be able to resolve locks, whose primary keys may be anywhere. `resolve` does
    // not trust the outcome that such a caller claims.
    pb::ResolveLockRequest => needs.keys(Read, &it.keys),
    pb::CheckTxnStatusRequest => needs.0.check_authenticated(),
    pb::CleanupRequest => needs.0.check_authenticated(),
}
