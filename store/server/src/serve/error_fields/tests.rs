//! Each kind of failure in each response, read as client-rust 0.4 and client-go 2 read it.

use tinykv_keys::KeyView;
use tinykv_machine::limits::RequestError;
use tinykv_replica::UndeterminedReason;

use super::*;
use crate::serve::routing::RegionError;
use crate::serve::{ServeError, outcome};

/// A client's reaction to a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reaction {
    Success,
    Retry,
    Error,
    Undetermined,
}

/// A field that may carry the text of a failure.
trait Text {
    fn text(&self) -> Option<&str>;
}

impl Text for String {
    fn text(&self) -> Option<&str> {
        Some(self.as_str()).filter(|text| !text.is_empty())
    }
}

impl Text for Option<pb::KeyError> {
    fn text(&self) -> Option<&str> {
        self.as_ref()?.abort.text()
    }
}

impl Text for Vec<pb::KeyError> {
    fn text(&self) -> Option<&str> {
        self.first()?.abort.text()
    }
}

impl Text for Vec<pb::KvPair> {
    fn text(&self) -> Option<&str> {
        Some(&self.first()?.error.as_ref()?.abort)
    }
}

fn to_text(text: Option<&str>) -> Option<Reaction> {
    text.map(|text| {
        if text.starts_with("undetermined") {
            Reaction::Undetermined
        } else {
            Reaction::Error
        }
    })
}

fn client_rust(text: Option<&str>, error: Option<&errorpb::Error>) -> Reaction {
    to_text(text).unwrap_or(match error {
        None => Reaction::Success,
        Some(error) if error.raft_entry_too_large.is_some() => Reaction::Error,
        Some(_) => Reaction::Retry,
    })
}

fn client_go(text: Option<&str>, error: Option<&errorpb::Error>) -> Reaction {
    match error {
        None => to_text(text).unwrap_or(Reaction::Success),
        Some(error) if error.undetermined_result.is_some() => Reaction::Undetermined,
        Some(error) if error.raft_entry_too_large.is_some() => Reaction::Error,
        Some(_) => Reaction::Retry,
    }
}

/// Checks responses. A row names the field with a text that each client reads, if it reads one.
macro_rules! check {
    ($failed:expr, $expected:expr; $($response:ident: [$($rust:ident)?] [$($go:ident)?],)+) => {$(
        let told = $failed.into_fields(KeyView::Raw).expect("a response");
        let response = pb::$response::from(told);
        let error = response.region_error.as_ref();
        let reactions = [
            client_rust(None$(.or(response.$rust.text()))?, error),
            client_go(None$(.or(response.$go.text()))?, error),
        ];
        assert_eq!(reactions, [$expected; 2], "{response:?}");
    )+};
}

fn check_all(failed: impl Fn() -> ServeError, expected: Reaction) {
    check!(failed(), expected;
        RawGetResponse: [error] [error],
        RawGetKeyTtlResponse: [error] [error],
        RawBatchGetResponse: [pairs] [],
        RawScanResponse: [] [],
        RawBatchScanResponse: [kvs] [],
        RawChecksumResponse: [] [],
        GetResponse: [error] [error],
        BatchGetResponse: [pairs] [error],
        ScanResponse: [pairs] [error],
        ScanLockResponse: [error] [error],
    );
    check_writes(failed, expected);
}

fn check_writes(failed: impl Fn() -> ServeError, expected: Reaction) {
    check!(failed(), expected;
        RawPutResponse: [error] [error],
        RawBatchPutResponse: [error] [error],
        RawDeleteResponse: [error] [error],
        RawBatchDeleteResponse: [error] [error],
        RawDeleteRangeResponse: [error] [error],
        RawCasResponse: [error] [error],
        DeleteRangeResponse: [error] [error],
        UnsafeDestroyRangeResponse: [error] [error],
        PrewriteResponse: [errors] [errors],
        CommitResponse: [error] [error],
        BatchRollbackResponse: [error] [error],
        TxnHeartBeatResponse: [error] [error],
        CheckTxnStatusResponse: [error] [error],
        CleanupResponse: [error] [error],
        CheckSecondaryLocksResponse: [error] [error],
        ResolveLockResponse: [error] [error],
        PessimisticLockResponse: [errors] [errors],
        PessimisticRollbackResponse: [errors] [errors],
    );
}

#[test]
fn a_refusal_fails_without_a_retry() {
    check_all(|| RequestError::AnswerTooLong.into(), Reaction::Error);
}

#[test]
fn a_region_error_is_retried() {
    check_all(|| RegionError::StaleCommand.into(), Reaction::Retry);
}

#[test]
fn an_unknown_outcome_is_undetermined() {
    let doubt = || outcome::undetermined_error(UndeterminedReason::DeadlineExceeded).into();
    check_writes(doubt, Reaction::Undetermined);
}
