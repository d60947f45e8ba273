use super::*;
use crate::region::StoreId;

const BOOT: u64 = 3;

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn entry(term: u64, index: u64) -> EntryId {
    EntryId {
        term: Term(term),
        index: LogIndex(index),
    }
}

fn applied(commit: EntryId) -> ReplicaProgress {
    ReplicaProgress {
        term: commit.term,
        group: GroupId(1),
        commit,
        applied: commit.index,
        version: Some(1),
    }
}

fn question(number: u64, sent_at: Duration) -> QuestionId {
    QuestionId {
        boot: BOOT,
        number,
        sent_at,
    }
}

/// Returns a replica that has applied entry 10 of term 1.
fn replica() -> ReadState {
    let mut state = ReadState::default();
    state.on_applied(applied(entry(1, 10)));
    state
}

fn obstacle(state: &ReadState, arrival: u64, now: Duration) -> Option<NotFresh> {
    state.check(Freshness::Since(Arrival(arrival)), now).err()
}

#[test]
fn a_read_needs_a_later_question_whose_answer_is_applied() {
    let mut state = replica();
    assert!(!state.on_answer(question(4, ms(0)), entry(1, 10), ms(1)));
    assert_eq!(obstacle(&state, 4, ms(1)), None);
    assert_eq!(obstacle(&state, 5, ms(1)), Some(NotFresh::Unanswered));
    assert!(state.on_answer(question(5, ms(1)), entry(1, 12), ms(2)));
    state.on_commit(applied(entry(1, 12)));
    assert_eq!(obstacle(&state, 5, ms(2)), Some(NotFresh::Unapplied));
    assert!(state.on_applied(applied(entry(1, 12))));
    state.on_answer(question(4, ms(0)), entry(1, 10), ms(3));
    assert_eq!(obstacle(&state, 5, ms(3)), None);
}

#[test]
fn a_follower_that_trails_serves_older_reads_until_it_lags() {
    let mut state = replica();
    for number in 1..=3 {
        state.on_answer(question(number, ms(0)), entry(1, 10 + number), ms(0));
    }
    state.on_applied(applied(entry(1, 11)));
    assert_eq!(obstacle(&state, 1, ms(1)), None);
    assert_eq!(obstacle(&state, 3, ms(1)), Some(NotFresh::Unapplied));
    assert_eq!(
        obstacle(&state, 9, APPLY_TIME_MAX),
        Some(NotFresh::Unavailable)
    );
}

#[test]
fn a_refusal_fails_only_the_reads_of_its_question() {
    let mut state = replica();
    state.on_refusal(question(4, ms(0)));
    assert_eq!(obstacle(&state, 4, ms(1)), Some(NotFresh::Unavailable));
    assert_eq!(obstacle(&state, 5, ms(1)), Some(NotFresh::Unanswered));
}

#[test]
fn a_snapshot_is_void_after_a_split_a_stop_or_an_election() {
    let (checked, next) = (replica().progress(), applied(entry(1, 11)));
    for (progress, is_allowed) in [
        (next, true),
        (
            ReplicaProgress {
                version: Some(2),
                ..next
            },
            false,
        ),
        (
            ReplicaProgress {
                version: None,
                ..next
            },
            false,
        ),
        (applied(entry(2, 11)), false),
    ] {
        let mut state = replica();
        state.on_commit(progress);
        assert_eq!(
            state.allows_snapshot(checked, 1),
            is_allowed,
            "{progress:?}"
        );
    }
}

#[test]
fn an_answer_is_void_in_a_later_term() {
    let mut state = replica();
    assert!(!state.is_visible_everywhere());
    state.on_answer(question(4, ms(0)), entry(1, 10), ms(1));
    assert!(state.is_visible_everywhere());
    state.on_commit(applied(entry(2, 11)));
    assert!(!state.is_visible_everywhere());
    assert_eq!(obstacle(&state, 4, ms(1)), Some(NotFresh::Unanswered));
}

#[test]
fn a_leader_waits_for_its_commit_index_only_in_a_term_with_questions() {
    let mut state = replica();
    state.on_commit(applied(entry(1, 11)));
    assert_eq!(state.leader_barrier(), None);
    assert_eq!(state.answer(), entry(1, 11));
    assert_eq!(state.leader_barrier(), Some(LogIndex(11)));
    assert!(state.on_applied(applied(entry(1, 11))));
    assert_eq!(state.leader_barrier(), None);
    state.on_commit(applied(entry(2, 12)));
    assert_eq!(state.leader_barrier(), None);
}

#[test]
fn staleness_counts_from_the_question_and_allows_for_drift() {
    let mut state = replica();
    state.on_answer(question(0, ms(100)), entry(1, 10), ms(700));
    let serves = |now| state.check(Freshness::Within(ms(1_000)), ms(now)).is_ok();
    assert_eq!([899, 900].map(serves), [true, false]);
    assert!(
        state
            .check(Freshness::Within(Duration::MAX), ms(900))
            .is_ok()
    );
}

#[test]
fn questions_repeat_for_the_lowest_bound_until_the_reads_stop() {
    let mut state = replica();
    assert!(state.on_stale_read(ms(300), ms(1_000)));
    assert!(!state.on_stale_read(ms(9_000), ms(1_000)));
    let polls = [1_000, 1_050, 1_100, 11_000].map(|now| state.poll_refresh(ms(now)));
    assert_eq!(polls, [Some(true), Some(false), Some(true), None]);
    assert!(state.on_stale_read(ms(300), ms(12_000)));
}

#[test]
fn reads_share_a_question_that_follows_their_arrival() {
    let (mut questions, store) = (Questions::default(), StoreId(2));
    let asks = |id, groups: &[u64]| {
        let groups = groups.iter().copied().map(GroupId).collect();
        [(store, ReadMessage::Question { id, groups })]
    };
    let early = questions.arrival();
    for group in [8, 7, 8] {
        questions.queue(store, GroupId(group), early);
    }
    assert_eq!(
        questions.take(BOOT, ms(0)),
        asks(question(0, ms(0)), &[7, 8])
    );
    questions.queue(store, GroupId(7), early);
    questions.queue(store, GroupId(8), questions.arrival());
    assert_eq!(questions.take(BOOT, ms(1)), []);
    assert!(questions.on_answer(store, question(0, ms(0)), BOOT));
    assert_eq!(questions.take(BOOT, ms(1)), asks(question(1, ms(1)), &[8]));

    // A lost question does not block the next one.
    questions.queue(store, GroupId(9), early);
    assert_eq!(questions.take(BOOT, ms(9)), asks(question(2, ms(9)), &[9]));
    assert!(!questions.on_answer(store, question(1, ms(1)), BOOT + 1));
    assert!(!questions.on_answer(store, question(3, ms(9)), BOOT));
}
