//! Tests of the founding member list and of the errors for invalid lists.

use super::*;

fn parse(own: &str, address: &str, entries: &[&str]) -> Result<InitialCluster, String> {
    let entries: Vec<String> = entries.iter().map(|entry| (*entry).to_owned()).collect();
    InitialCluster::parse(own, address, &entries).map_err(|failure| {
        assert_eq!(failure.exit_code(), 2);
        failure.to_string()
    })
}

#[test]
fn a_member_alone_founds_a_group_of_one() {
    let cluster = parse("a", "127.0.0.1:5", &[]).expect("the default");
    assert_eq!(cluster.members().len(), 1);
    assert_eq!(cluster.own_member().id, PeerId(1));
    assert_eq!(cluster.own_member().url(), "http://127.0.0.1:5");
}

#[test]
fn member_ids_do_not_depend_on_the_list_order() {
    let one = parse("b", "h:2", &["a=http://h:1", "b=http://h:2", "c=h:3"]).expect("good");
    let two = parse(
        "c",
        "h:3",
        &["c=http://h:3/", "a=http://h:1", "b=http://h:2"],
    )
    .expect("good");
    assert_eq!(one.members(), two.members());
    assert_eq!(one.fingerprint(), two.fingerprint());
    assert_eq!(
        (one.own_member().id, two.own_member().id),
        (PeerId(2), PeerId(3))
    );
    let other = parse("a", "h:1", &["a=http://h:1"]).expect("good");
    assert_ne!(one.fingerprint(), other.fingerprint());
}

#[test]
fn an_invalid_initial_cluster_is_refused_with_the_reason() {
    let cases: [(&[&str], &str); 8] = [
        (&["a"], "`a` is not NAME=http://HOST:PORT"),
        (&["=http://h:1"], "is not NAME=http://HOST:PORT"),
        (&["a=https://h:1"], "is not NAME=http://HOST:PORT"),
        (&["a=http://h"], "invalid address `h` in --initial-cluster"),
        (
            &["a=http://h:1", "a=http://h:2"],
            "the name a is listed twice",
        ),
        (
            &["a=http://h:1", "b=http://h:1"],
            "the address h:1 is listed twice",
        ),
        (&["b=http://h:1"], "this member, a, is not listed"),
        (
            &["a=http://h:2"],
            "a is listed with the address h:2, but it is reached at h:1",
        ),
    ];
    for (entries, expected) in cases {
        let sentence = parse("a", "h:1", entries).expect_err("wrong");
        assert!(sentence.contains(expected), "{sentence}");
    }
}

#[test]
fn an_offset_moves_the_port_and_does_not_wrap() {
    let args = |offset: &str| Args::parse_from(["p", "--data-dir", "d", "--port-offset", offset]);
    assert_eq!(
        args("10").listen_address().map(|address| address.port()),
        Ok(2389)
    );
    let failure = args("65000").listen_address().expect_err("beyond");
    assert!(
        failure.to_string().contains("--port-offset 65000"),
        "{failure}"
    );
}

#[test]
fn the_advertised_address_is_never_a_wildcard() {
    let own = |flags: &[&str]| {
        let args = Args::parse_from(["p", "--data-dir", "d"].iter().chain(flags));
        args.own_address(args.addr).map_err(|it| it.to_string())
    };
    assert_eq!(
        own(&["--addr", "127.0.0.1:5"]).as_deref(),
        Ok("127.0.0.1:5")
    );
    let chosen = own(&["--addr", "0.0.0.0:5"]).expect("there is always one");
    let chosen: SocketAddr = chosen.parse().expect("an address");
    assert!(
        !chosen.ip().is_unspecified() && chosen.port() == 5,
        "{chosen}"
    );
    let args = Args::parse_from(["p", "--data-dir", "d", "--addr", "0.0.0.0:5"]);
    let cluster = args.initial_cluster(args.addr).expect("it founds one");
    let before = InitialCluster::parse(&args.name, "0.0.0.0:5", &[]).expect("one member");
    assert_eq!(cluster.own_member().address, chosen.to_string());
    assert_eq!(
        cluster.fingerprint(),
        before.fingerprint(),
        "whatever address is chosen, the group is the same"
    );
    let listed = [
        "--name",
        "a",
        "--initial-cluster",
        "a=http://h:5,b=http://i:5",
    ];
    let listed = [&["--addr", "0.0.0.0:5"], &listed[..]].concat();
    assert_eq!(own(&listed).as_deref(), Ok("h:5"));
    for wrong in ["0.0.0.0:5", "[::]:5"] {
        let sentence = own(&["--advertise-addr", wrong]).expect_err("refused");
        assert!(sentence.contains("not reachable by others"), "{sentence}");
    }
}

#[test]
fn only_a_first_member_alone_on_loopback_founds_without_listening() {
    let delay = |flags: &[&str]| {
        Args::parse_from(["p", "--data-dir", "d"].iter().chain(flags)).founding_delay()
    };
    assert_eq!(delay(&[]), Duration::ZERO);
    for flags in [
        ["--name", "placement-2"],
        ["--addr", "0.0.0.0:5"],
        ["--initial-cluster", "placement-1=h:5"],
    ] {
        assert_eq!(delay(&flags), Duration::from_secs(3), "{flags:?}");
    }
}

#[test]
fn a_founder_keeps_its_id_and_group_when_the_list_grows() {
    let founders = parse("d", "h:4", &["b=h:2", "d=h:4"]).expect("good");
    let grown = parse("d", "h:4", &["a=h:1", "b=h:2", "c=h:3", "d=h:4"]).expect("good");
    assert_eq!(grown.founders(7), None);
    assert_eq!(grown.founders(founders.fingerprint()), Some(founders));
}
