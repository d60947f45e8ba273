use std::assert_matches;

use super::*;

mod histories;
mod model;

fn timestamp(unix_ms: u64) -> Timestamp {
    Timestamp::from_parts(unix_ms, 0)
}

fn lost() -> TransactionError {
    let cause = "cable".to_owned();
    Error::unsent(Reason::StoreUnreachable { cause }).into()
}

/// A commit whose primary key is about to be committed.
fn locked() -> Commit {
    let mut commit = Commit::default();
    commit.on_locked(Vec::new());
    assert_matches!(commit.step(), Step::Draw);
    commit.on_drawn(timestamp(9));
    assert_matches!(commit.step(), Step::Commit(at) if at == timestamp(9));
    commit
}

#[test]
fn committing_the_primary_key_commits_the_transaction() {
    let mut commit = locked();
    commit.on_answer(Ok(timestamp(9)));
    assert_matches!(commit.step(), Step::Committed(at) if at == timestamp(9));
}

#[test]
fn a_reader_may_push_the_commit_timestamp() {
    let mut commit = locked();
    commit.on_answer(Err(Refusal::TooEarly));
    assert_matches!(commit.step(), Step::Draw);
}

#[test]
fn a_conflict_aborts_before_anything_is_committed() {
    let mut commit = Commit::default();
    commit.on_locked(vec![Refusal::Conflict(Bytes::from("key"))]);
    let Step::Failed(error) = commit.step() else {
        panic!("{commit:?}");
    };
    assert!(error.is_retryable() && !error.is_undetermined());
}

#[test]
fn a_lost_commit_response_triggers_a_status_check() {
    let doubtful = || {
        let mut commit = locked();
        commit.on_failure(lost());
        assert_matches!(commit.step(), Step::Ask);
        commit
    };
    let mut commit = doubtful();
    commit.on_fate(Fate::Committed(timestamp(9)));
    assert_matches!(commit.step(), Step::Committed(_));

    let failed = |mut commit: Commit, end: &dyn Fn(&mut Commit)| {
        end(&mut commit);
        let Step::Failed(error) = commit.step() else {
            panic!("{commit:?}");
        };
        error
    };
    let error = failed(doubtful(), &|commit| commit.on_fate(Fate::RolledBack));
    assert!(!error.is_undetermined(), "it is certain now: {error}");
    // A transaction that the store has forgotten may have been committed.
    let error = failed(doubtful(), &|commit| commit.on_fate(Fate::Forgotten));
    assert!(error.is_undetermined() && !error.is_retryable(), "{error}");
    let error = failed(doubtful(), &|commit| commit.on_failure(lost()));
    assert!(error.is_undetermined() && !error.is_retryable(), "{error}");
}

#[test]
fn a_lost_lock_triggers_a_status_check() {
    let mut commit = locked();
    commit.on_answer(Err(Refusal::Other("no lock".to_owned())));
    assert_matches!(commit.step(), Step::Ask);
    commit.on_fate(Fate::RolledBack);
    let Step::Failed(error) = commit.step() else {
        panic!("{commit:?}");
    };
    assert!(error.is_retryable(), "{error}");
}

#[test]
fn a_lost_prewrite_that_may_have_committed_triggers_a_status_check() {
    let mut commit = Commit::default();
    commit.on_failure(lost());
    assert_matches!(commit.step(), Step::Failed(_), "they were only locked");
    let mut commit = Commit::default();
    commit.on_tried_at_once();
    commit.on_failure(lost());
    assert_matches!(commit.step(), Step::Ask);
    commit.on_fate(Fate::Committed(timestamp(9)));
    assert_matches!(commit.step(), Step::Committed(at) if at == timestamp(9));
}

#[test]
fn a_commit_that_yields_to_a_lock_is_ended_before_a_retry() {
    let key = Bytes::from("key");
    let lock = Lock {
        key: key.clone(),
        primary: key.clone(),
        start: Timestamp(1),
        ttl_ms: 1,
        is_pessimistic: false,
    };
    for (fate, is_committed) in [
        (Fate::RolledBack, false),
        (Fate::Committed(Timestamp(9)), true),
    ] {
        let mut commit = Commit::default();
        commit.on_tried_at_once();
        commit.on_locked(vec![Refusal::Locked(lock.clone())]);
        let (key, age) = (key.clone(), Duration::ZERO);
        commit.on_failure(TransactionError::Locked { key, age });
        assert_matches!(commit.step(), Step::Ask, "a late copy may commit it");
        commit.on_fate(fate);
        match commit.step() {
            Step::Failed(error) => assert!(error.is_retryable() && !is_committed),
            step => assert!(matches!(step, Step::Committed(_)) && is_committed),
        }
    }
}

#[test]
fn a_refusal_is_definite_unless_an_earlier_attempt_may_have_committed() {
    let step_after = |is_conclusive, is_repeated| {
        let mut story = Box::new(AttemptLog::new(Duration::ZERO, Duration::ZERO));
        story.is_conclusive = is_conclusive;
        let message = "no grant".to_owned();
        let reason = Reason::Refused { message };
        let mut commit = Commit::default();
        commit.on_tried_at_once();
        if is_repeated {
            commit.on_settled();
        }
        commit.on_failure(Error::DefinitelyNot { reason, story }.into());
        commit.step()
    };
    assert_matches!(step_after(true, false), Step::Failed(error) if !error.is_undetermined());
    assert_matches!(step_after(false, false), Step::Ask);
    assert_matches!(step_after(true, true), Step::Ask);
}
