//! The decisions of the empty member `c`.

use tinykv_proto::pdpb;

use super::*;

const DELAY: Duration = Duration::from_secs(3);

fn url(name: char) -> String {
    format!("http://{name}:1")
}

fn discovery(listed: &str) -> Discovery {
    let entries: Vec<_> = listed
        .chars()
        .map(|it| format!("{it}={}", url(it)))
        .collect();
    let listed = InitialCluster::parse("c", "c:1", &entries).expect("valid");
    Discovery::new(listed, DELAY, Duration::ZERO)
}

/// Returns the answer of a group. A capital is a member with another name at the letter's URL.
fn group(cluster_id: u64, members: &str) -> Answer {
    let member = |name: char| pdpb::Member {
        name: name.to_string(),
        client_urls: vec![url(name.to_ascii_lowercase())],
        ..pdpb::Member::default()
    };
    Answer::Member(Box::new(GetMembersResponse {
        header: Some(pdpb::ResponseHeader {
            cluster_id,
            error: None,
        }),
        members: members.chars().map(member).collect(),
        ..GetMembersResponse::default()
    }))
}

fn decide(discovery: &Discovery, answers: &[(char, Answer)], now: Duration) -> String {
    let answers = answers
        .iter()
        .map(|(name, answer)| (url(*name), answer.clone()));
    match discovery.decide(&answers.collect(), now) {
        Decision::Found => "found".to_owned(),
        Decision::Wait(_) => "wait".to_owned(),
        Decision::Join(it) if it.request.listed_urls.is_empty() => format!("ask {}", it.cluster_id),
        Decision::Join(it) => format!("join {}", it.cluster_id),
    }
}

#[test]
fn a_member_founds_or_joins_only_on_enough_answers() {
    let ours = || group(1, "abc");
    for (listed, answers, expected) in [
        (
            "abc",
            vec![('a', Answer::Empty), ('b', Answer::Empty)],
            "found",
        ),
        ("abc", vec![('a', Answer::Empty)], "wait"),
        ("abc", vec![('a', ours()), ('b', ours())], "join 1"),
        // The group grows.
        (
            "abc",
            vec![('a', group(1, "a")), ('b', Answer::Empty)],
            "join 1",
        ),
        (
            "abcde",
            "abd".chars().map(|it| (it, group(1, "abd"))).collect(),
            "join 1",
        ),
        // It was rebuilt, and has invited this member. Or it is another cluster, and refuses.
        ("abc", vec![('a', group(1, "a"))], "ask 1"),
        (
            "abc",
            vec![('a', group(2, "A")), ('b', Answer::Empty)],
            "ask 2",
        ),
        // Another cluster has the same names.
        ("abc", vec![('a', group(2, "abc"))], "wait"),
        ("abc", vec![('a', group(2, "abc")), ('b', ours())], "wait"),
        (
            "abcde",
            vec![
                ('a', group(2, "A")),
                ('b', group(1, "abcde")),
                ('d', group(1, "abcde")),
                ('e', group(1, "abcde")),
            ],
            "ask 1",
        ),
    ] {
        assert_eq!(
            decide(&discovery(listed), &answers, DELAY),
            expected,
            "{answers:?}"
        );
    }
}

#[test]
fn a_member_in_its_founding_delay_prevents_a_founding_but_no_join() {
    let mut other = discovery("abc");
    let greeting = GreetRequest {
        group: other.listed.fingerprint(),
        to: other.listed.own_member().id.0,
        ..GreetRequest::default()
    };
    let waiting =
        Answer::of_greeting(&Err(other.on_greeting(&greeting, DELAY / 2))).expect("final");
    for (first, expected) in [(Answer::Empty, "wait"), (group(1, "a"), "join 1")] {
        let answers = [('a', first), ('b', waiting.clone())];
        assert_eq!(decide(&discovery("abc"), &answers, DELAY), expected);
    }
}

#[test]
fn a_member_greeted_by_its_name_waits_to_join() {
    let greeting = |name: &str| GreetRequest {
        to_name: name.to_owned(),
        from_url: url('d'),
        ..GreetRequest::default()
    };
    let mut lone = discovery("c");
    assert_eq!(decide(&lone, &[], DELAY / 2), "wait");
    lone.on_greeting(&greeting("other"), DELAY / 2);
    assert_eq!(decide(&lone, &[], DELAY), "found");
    lone.on_greeting(&greeting("c"), DELAY / 2);
    assert_eq!(decide(&lone, &[], DELAY), "wait");
    assert_eq!(decide(&lone, &[('d', group(1, "cde"))], DELAY), "join 1");
    assert_eq!(decide(&lone, &[], 6 * DELAY), "found");
}

#[test]
fn only_the_refusal_of_a_group_that_is_known_to_be_the_own_is_final() {
    for (members, is_final) in [("A", false), ("ac", true)] {
        let answers = [(url('a'), group(1, members))].into();
        let Decision::Join(attempt) = discovery("abc").decide(&answers, DELAY) else {
            panic!("it asks");
        };
        let refusal = JoinResponse {
            refusal: "no".to_owned(),
            ..JoinResponse::default()
        };
        assert_eq!(attempt.conclude(Ok(refusal)).is_err(), is_final);
    }
}
