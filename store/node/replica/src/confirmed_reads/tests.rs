mod scripts;

use super::*;
use crate::region::{Peer, RegionEpoch};

const BOOT: u64 = 3;
const LEADER: StoreId = StoreId(2);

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
        peer: PeerId(1),
        commit,
        applied: commit.index,
        version: Some(1),
        conf_ver: 1,
        leads: false,
    }
}

fn question(number: u64, sent_at: Duration) -> QuestionId {
    QuestionId {
        boot: BOOT,
        number,
        sent_at,
    }
}

/// Passes the leader's answer to a follower. Returns whether its commit is news.
fn answer(state: &mut ReadState, question: QuestionId, commit: EntryId, now: Duration) -> bool {
    let leader = PeerState {
        peer: PeerId(LEADER.0),
        term: commit.term,
        leader: Some(LeaderState {
            commit,
            conf_ver: 1,
        }),
    };
    let news = state.on_answer(LEADER, question, ReplicaAnswer::State(leader), now);
    news == Some(commit)
}

/// Returns a follower among three voters, which has applied entry 10 of term 1.
fn replica() -> ReadState {
    let region = Region {
        epoch: RegionEpoch::FIRST,
        peers: Vec::from([1, 2, 3].map(|id| Peer::voter(PeerId(id), StoreId(id)))),
        ..Region::default()
    };
    let mut state = ReadState::default();
    state.on_view(Some(&Arc::new(region)), Some(PeerId(LEADER.0)));
    state.on_applied(applied(entry(1, 10)));
    state
}

fn obstacle(state: &ReadState, arrival: u64, now: Duration) -> Option<NotFresh> {
    state.check(Freshness::Since(Arrival(arrival)), now).err()
}

#[test]
fn a_read_needs_a_later_question_whose_answer_is_applied() {
    let mut state = replica();
    assert!(!answer(&mut state, question(4, ms(0)), entry(1, 10), ms(1)));
    assert_eq!(obstacle(&state, 4, ms(1)), None);
    assert_eq!(obstacle(&state, 5, ms(1)), Some(NotFresh::Unanswered));
    assert!(answer(&mut state, question(5, ms(1)), entry(1, 12), ms(2)));
    state.on_commit(applied(entry(1, 12)));
    assert_eq!(obstacle(&state, 5, ms(2)), Some(NotFresh::Unapplied));
    assert!(state.on_applied(applied(entry(1, 12))));
    answer(&mut state, question(4, ms(0)), entry(1, 10), ms(3));
    assert_eq!(obstacle(&state, 5, ms(3)), None);
}

#[test]
fn a_follower_that_trails_serves_older_reads_until_it_lags() {
    let mut state = replica();
    for number in 1..=3 {
        answer(
            &mut state,
            question(number, ms(0)),
            entry(1, 10 + number),
            ms(0),
        );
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
fn a_refusal_fails_reads_only_for_a_moment() {
    let mut state = replica();
    state.on_answer(LEADER, question(4, ms(0)), ReplicaAnswer::Refusal, ms(1));
    assert_eq!(obstacle(&state, 4, ms(1)), Some(NotFresh::Unavailable));
    assert_eq!(obstacle(&state, 5, ms(101)), Some(NotFresh::Unanswered));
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
    answer(&mut state, question(4, ms(0)), entry(1, 10), ms(1));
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
    assert_eq!(state.answer_in_lease(), ReplicaAnswer::Lease(entry(1, 11)));
    assert_eq!(state.leader_barrier(), Some(LogIndex(11)));
    assert!(!state.poll_applied(LogIndex(11)));
    assert!(state.on_applied(applied(entry(1, 11))));
    assert_eq!(state.leader_barrier(), None);
    state.on_commit(ReplicaProgress {
        leads: true,
        ..applied(entry(2, 12))
    });
    assert_eq!(state.leader_barrier(), None);
    // A follower that trusts no lease can be ahead just the same.
    state.answer_with_state();
    assert_eq!(state.leader_barrier(), Some(LogIndex(12)));
}

#[test]
fn staleness_counts_from_the_question_and_allows_for_drift() {
    let mut state = replica();
    answer(&mut state, question(0, ms(100)), entry(1, 10), ms(700));
    let serves = |now| state.check(Freshness::Within(ms(1_000)), ms(now)).is_ok();
    assert_eq!([899, 900].map(serves), [true, false]);
    assert!(
        state
            .check(Freshness::Within(Duration::MAX), ms(900))
            .is_ok()
    );
}

#[test]
fn a_region_is_refreshed_until_its_stale_reads_stop() {
    let (mut state, mut questions) = (replica(), Questions::default());
    assert!(state.on_stale_read(ms(300), ms(1_000)));
    assert!(!state.on_stale_read(ms(9_000), ms(1_000)));
    let polls = [1_000, 10_999, 11_000].map(|now| state.poll_refresh(&mut questions, ms(now)));
    assert_eq!(polls, [true, true, false]);
    assert!(state.on_stale_read(ms(300), ms(12_000)));
}

#[test]
fn the_reads_of_all_regions_share_a_question() {
    let (mut questions, evidence) = (Questions::default(), Evidence::Terms);
    let asks = |id, groups: &[u64]| {
        let groups = groups.iter().copied().map(GroupId).collect();
        let question = ReadMessage::Question {
            id,
            evidence,
            groups,
        };
        [(LEADER, question)]
    };
    let senders = [8, 7, 8].map(|group| questions.queue(LEADER, GroupId(group), ms(0)));
    assert_eq!(senders, [true, false, false]);
    let first = question(0, ms(0));
    assert_eq!(questions.take(BOOT, evidence, ms(0)), asks(first, &[7, 8]));
    assert!(!questions.queue(LEADER, GroupId(8), ms(1)));
    assert_eq!(questions.take(BOOT, evidence, ms(1)), []);
    assert!(questions.on_answer(LEADER, first, BOOT, ms(1)));
    let second = question(1, ms(1));
    assert_eq!(questions.take(BOOT, evidence, ms(1)), asks(second, &[8]));

    // A lost question does not block the next one.
    assert!(questions.queue(LEADER, GroupId(9), ms(9)));
    let third = question(2, ms(9));
    assert_eq!(questions.take(BOOT, evidence, ms(9)), asks(third, &[9]));
    assert!(!questions.on_answer(LEADER, second, BOOT + 1, ms(9)));
    assert!(!questions.on_answer(LEADER, question(3, ms(9)), BOOT, ms(9)));
}
