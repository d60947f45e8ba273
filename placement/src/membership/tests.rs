//! Step by step to the membership that is wanted, and no step once it is there.

use std::assert_matches;

use tinykv_replica::RegionEpoch;

use super::*;
use crate::machine::GROUP;
use crate::state::{Command, MemberRecord, Refusal, Reply};

fn record(id: u64, incarnation: u64) -> MemberRecord {
    MemberRecord {
        id: PeerId(id),
        name: format!("m{id}"),
        url: format!("http://m:{id}"),
        incarnation,
        start_number: incarnation.min(1),
        process: 0,
    }
}

fn apply(state: &mut State, command: Command) -> Reply {
    state.apply(command, &mut Vec::new())
}

fn founded() -> (State, Region) {
    let mut state = State::default();
    for id in 1..=3 {
        apply(&mut state, Command::RegisterMember(record(id, 7)));
    }
    let voter = |id| Peer::voter(PeerId(id), StoreId(id));
    let region = Region {
        id: GROUP,
        epoch: RegionEpoch::FIRST,
        peers: (1..=3).map(voter).collect(),
        ..Region::default()
    };
    (state, region)
}

fn step(state: &State, region: &Region, own: u64) -> Option<Step> {
    next_step(state, region, PeerId(own), |_| true)
}

#[test]
fn an_invited_member_is_added_after_it_registers() {
    let (mut state, mut region) = founded();
    assert_eq!(step(&state, &region, 1), None);
    apply(&mut state, Command::InviteMember(record(1_000, 0)));
    assert_eq!(step(&state, &region, 1), None, "nobody is there");
    let mut again = record(1_000, 0);
    again.id = PeerId(1_001);
    assert_eq!(apply(&mut state, Command::InviteMember(again)), Reply::Done);
    assert!(!state.members().contains_key(&PeerId(1_001)), "asked twice");
    apply(&mut state, Command::RegisterMember(record(1_000, 9)));
    let learner = Peer::learner(PeerId(1_000), StoreId(1_000));
    let add = Step::Change(PeerChange::AddLearner(learner));
    assert_eq!(step(&state, &region, 1), Some(add));
    region.peers.push(learner);
    let behind = next_step(&state, &region, PeerId(1), |_| false);
    assert_eq!(behind, None, "it does not vote before it has the log");
    let promote = Step::Change(PeerChange::Promote(learner.id));
    assert_eq!(step(&state, &region, 1), Some(promote));
    region.peers[3].role = PeerRole::IncomingVoter;
    assert_eq!(step(&state, &region, 1), None, "one change at a time");
    region.peers[3].role = PeerRole::Voter;
    assert_eq!(step(&state, &region, 1), None);
}

#[test]
fn a_leader_transfers_leadership_before_its_removal() {
    let (mut state, mut region) = founded();
    apply(&mut state, Command::RemoveMember { member: PeerId(1) });
    assert_eq!(step(&state, &region, 1), Some(Step::HandOver));
    let remove = |id| Some(Step::Change(PeerChange::Remove(PeerId(id))));
    assert_eq!(step(&state, &region, 2), remove(1));
    // It sees to the others first.
    apply(&mut state, Command::RemoveMember { member: PeerId(3) });
    assert_eq!(step(&state, &region, 1), remove(3));
    region.peers.retain(|peer| peer.id == PeerId(2));
    assert_eq!(step(&state, &region, 2), None);
}

#[test]
fn the_only_voter_promotes_its_successor_before_leaving() {
    let (mut state, mut region) = founded();
    region.peers.truncate(1);
    for id in [2, 3] {
        apply(&mut state, Command::RemoveMember { member: PeerId(id) });
    }
    apply(&mut state, Command::InviteMember(record(1_000, 0)));
    apply(&mut state, Command::RegisterMember(record(1_000, 9)));
    apply(&mut state, Command::RemoveMember { member: PeerId(1) });
    let learner = Peer::learner(PeerId(1_000), StoreId(1_000));
    let add = Step::Change(PeerChange::AddLearner(learner));
    assert_eq!(step(&state, &region, 1), Some(add));
    region.peers.push(learner);
    let promote = Step::Change(PeerChange::Promote(learner.id));
    assert_eq!(step(&state, &region, 1), Some(promote));
    region.peers[1].role = PeerRole::Voter;
    assert_eq!(step(&state, &region, 1), Some(Step::HandOver));
    let remove = Step::Change(PeerChange::Remove(PeerId(1)));
    assert_eq!(step(&state, &region, 1_000), Some(remove));
}

#[test]
fn invalid_membership_changes_are_refused_with_the_reason() {
    let (mut state, _) = founded();
    let refused = |state: &mut State, command: Command| match apply(state, command) {
        Reply::Refused(refusal) => refusal.to_string(),
        other => panic!("{other:?}"),
    };
    let mut same_name = record(1_000, 0);
    same_name.name = "m2".into();
    let said = refused(&mut state, Command::InviteMember(same_name));
    assert!(said.contains("choose another name"), "{said}");
    let mut same_url = record(1_000, 0);
    same_url.url = "http://m:2".into();
    let said = refused(&mut state, Command::InviteMember(same_url));
    assert!(said.contains("choose another one"), "{said}");
    let member = PeerId(77);
    let unknown = apply(&mut state, Command::RemoveMember { member });
    assert_eq!(unknown, Reply::Refused(Refusal::UnknownMember { member }));
    for member in [PeerId(1), PeerId(2)] {
        assert_eq!(
            apply(&mut state, Command::RemoveMember { member }),
            Reply::Done
        );
        assert_eq!(
            apply(&mut state, Command::RemoveMember { member }),
            Reply::Done
        );
        let back = Command::RegisterMember(record(member.0, 7));
        let said = refused(&mut state, back);
        assert!(said.contains("was removed"), "{said}");
    }
    apply(&mut state, Command::InviteMember(record(1_000, 0)));
    let member = PeerId(3);
    let said = refused(&mut state, Command::RemoveMember { member });
    assert!(
        said.contains("the last member"),
        "invited ones do not count: {said}"
    );
    for id in 1_001..1_008 {
        apply(&mut state, Command::InviteMember(record(id, 0)));
    }
    let said = refused(&mut state, Command::InviteMember(record(1_008, 0)));
    assert!(said.contains("maximum number of members"), "{said}");
}

#[test]
fn a_removed_member_is_refused_only_after_its_peer_is_removed() {
    let (mut state, mut region) = founded();
    let check = |state: &State, region: &Region, record: &MemberRecord| {
        check_registration(state, region, None, record)
    };
    let founder = record(1, 7);
    assert_eq!(check(&state, &region, &founder), Ok(()));
    let stranger = check(&state, &region, &record(77, 7));
    assert_matches!(stranger, Err(RegistrationError::RetryLater(_)));
    let other = check_registration(&state, &region, Some(8), &founder);
    assert_matches!(other, Err(RegistrationError::IdentityMismatch(_)));
    apply(&mut state, Command::RemoveMember { member: PeerId(1) });
    let leaving = check(&state, &region, &founder);
    assert_matches!(leaving, Err(RegistrationError::RetryLater(_)));
    assert_eq!(
        state.registered_member(PeerId(1)),
        Some(&founder),
        "it is still to be reached"
    );
    region.peers.retain(|peer| peer.id != PeerId(1));
    assert_eq!(
        check(&state, &region, &founder),
        Ok(()),
        "now the state refuses it"
    );
    let refused = apply(&mut state, Command::RegisterMember(founder));
    assert_matches!(refused, Reply::Refused(_));
}

#[test]
fn a_member_cannot_be_removed_if_the_quorum_needs_it() {
    let (_, region) = founded();
    let needed = |silent: &[(u64, u64)], behind: &[PeerId]| {
        let silent = silent.iter();
        let silent: Vec<_> = silent
            .map(|(id, seconds)| (PeerId(*id), Duration::from_secs(*seconds)))
            .collect();
        removal_blocker(&region, PeerId(1), &silent, behind)
    };
    assert_eq!(needed(&[], &[]), None);
    assert_eq!(needed(&[(2, 1), (1, 60)], &[PeerId(1)]), None);
    assert!(
        needed(&[], &[PeerId(2)]).is_some(),
        "a new leader has not heard of it"
    );
    assert!(needed(&[(2, 4)], &[]).is_some_and(|why| why.contains("of the 2 members")));
    let unknown = removal_blocker(
        &region,
        PeerId(77),
        &[(PeerId(2), Duration::from_secs(60))],
        &[],
    );
    assert_eq!(unknown, None);
}

/// Restoring the written rows yields the same members.
#[test]
fn invited_and_removed_members_survive_a_restart() {
    let (mut state, _) = founded();
    let mut rows = std::collections::BTreeMap::new();
    let commands = [
        Command::RegisterMember(record(2, 7)),
        Command::InviteMember(record(1_000, 0)),
        Command::RegisterMember(record(1_000, 5)),
        Command::InviteMember(record(1_001, 0)),
        Command::RemoveMember { member: PeerId(2) },
    ];
    let mut again = State::default();
    for command in [1, 3].map(|id| Command::RegisterMember(record(id, 7))) {
        let mut changes = Vec::new();
        again.apply(command, &mut changes);
        keep(changes, &mut rows);
    }
    for command in commands {
        assert_eq!(Command::decode(&command.encode()), Ok(command.clone()));
        let mut changes = Vec::new();
        state.apply(command, &mut changes);
        keep(changes, &mut rows);
    }
    let restored = State::restore(rows.into_values()).expect("readable");
    assert_eq!(restored.members(), state.members());
    assert!(restored.has_removed_member(PeerId(2)));
    let removed = restored.registered_member(PeerId(2));
    assert_eq!(removed, state.registered_member(PeerId(2)));
    assert_eq!(removed, Some(&record(2, 7)), "it may have to be told");
}

fn keep(
    changes: Vec<crate::state::RowChange>,
    rows: &mut std::collections::BTreeMap<bytes::Bytes, crate::state::Row>,
) {
    for change in changes {
        match change {
            crate::state::RowChange::Put(row) => {
                rows.insert(row.key.clone(), row);
            }
            crate::state::RowChange::Delete { key } => {
                rows.remove(&key);
            }
        }
    }
}

fn join_request(id: u64, listed: &[u64]) -> JoinRequest {
    JoinRequest {
        name: record(id, 0).name,
        url: record(id, 0).url,
        listed_urls: listed.iter().map(|id| record(*id, 0).url).collect(),
    }
}

#[test]
fn an_empty_process_replaces_only_a_silent_member_that_the_group_can_spare() {
    let (state, region) = founded();
    let decide = |silent: &[u64]| {
        let silent: Vec<_> = silent
            .iter()
            .map(|id| (PeerId(*id), 2 * SILENCE_MAX))
            .collect();
        admission(&state, &region, &join_request(3, &[1, 2, 3]), &silent, &[])
    };
    assert_eq!(decide(&[3]), Admission::Remove(PeerId(3)));
    for silent in [&[][..], &[2], &[2, 3]] {
        assert_matches!(decide(silent), Admission::RetryLater(_), "{silent:?}");
    }
}

#[test]
fn an_empty_process_never_gets_the_id_of_a_peer() {
    let (mut state, mut region) = founded();
    apply(&mut state, Command::InviteMember(record(4, 0)));
    let decide = |region: &Region| {
        admission(
            &state,
            region,
            &join_request(4, &[]),
            &[(PeerId(4), 2 * SILENCE_MAX)],
            &[],
        )
    };
    assert_eq!(decide(&region), Admission::Accept(PeerId(4)));
    region.peers.push(Peer::voter(PeerId(4), StoreId(4)));
    assert_eq!(decide(&region), Admission::Remove(PeerId(4)));
}

#[test]
fn an_unknown_process_is_added_only_if_it_lists_a_member() {
    let (state, region) = founded();
    let decide = |listed| admission(&state, &region, &join_request(4, listed), &[], &[]);
    assert_eq!(decide(&[1, 4]), Admission::Invite);
    assert_matches!(decide(&[4, 5]), Admission::RetryLater(_));
    assert_matches!(decide(&[]), Admission::Refuse(_));
}
