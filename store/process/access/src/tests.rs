use core::net::IpAddr;
use std::assert_matches;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

fn ada() -> Grantee {
    Grantee::User("ada".to_owned())
}

fn on_prefix(level: Level, prefix: &[u8]) -> Change {
    Change::Grant(
        ada(),
        Grant {
            level,
            scope: Scope::Prefix(prefix.to_vec()),
        },
    )
}

fn with_ada(steps: &[Change]) -> Result<Policy, Refusal> {
    Policy::default()
        .with_changes(&[Change::Add(ada())])?
        .with_changes(steps)
}

fn key(len_min: usize) -> impl Strategy<Value = Vec<u8>> {
    vec(select(&[0, 1, 2, 255][..]), len_min..3)
}

fn step() -> impl Strategy<Value = Change> {
    let mut steps = vec![Change::Enable, Change::Disable];
    let (user, role) = ("ada".to_owned(), "staff".to_owned());
    for holder in [ada(), Grantee::Role(role.clone())] {
        steps.push(Change::Grant(holder.clone(), Grant::EVERYTHING));
        steps.push(Change::Revoke(holder.clone(), Grant::EVERYTHING));
        steps.extend([Change::Add(holder.clone()), Change::Remove(holder)]);
    }
    steps.push(Change::Assign {
        user: user.clone(),
        role: role.clone(),
    });
    steps.push(Change::Unassign { user, role });
    select(steps)
}

proptest! {
    #[test]
    fn a_range_is_granted_exactly_if_each_of_its_keys_is(
        prefixes in vec(key(1), 0..8), lower in key(0), upper in key(0),
    ) {
        prop_assume!(upper.is_empty() || lower < upper);
        let mut policy = with_ada(&[]).expect("a user");
        for prefix in &prefixes {
            policy = policy.with_changes(&[on_prefix(Level::Read, prefix)]).unwrap_or(policy);
        }
        let rights = policy.rights("ada").expect("added");
        let bytes = [0, 1, 2, 3, 255];
        let pairs = bytes.iter().flat_map(|first| bytes.map(|second| vec![*first, second]));
        let keys = pairs.chain(bytes.map(|it| vec![it])).chain([vec![]]);
        let mut inside = keys.filter(|key| *key >= lower && (upper.is_empty() || *key < upper));
        let expected = inside.all(|key| rights.allows_key(Level::Read, Family::Raw, &key));
        prop_assert_eq!(rights.allows_range(Level::Read, Family::Raw, &lower, &upper), expected);
        prop_assert!(!rights.allows_range(Level::Write, Family::Raw, &lower, &upper));
    }

    #[test]
    fn no_order_of_changes_removes_the_last_administrator(steps in vec(step(), 60)) {
        let mut policy = Policy::default();
        for step in steps {
            policy = policy.with_changes(&[step]).unwrap_or(policy);
            prop_assert!(!policy.is_enabled || policy.is_administrator("ada"));
            prop_assert_eq!(Policy::decode(&policy.encode()), Some(policy.clone()));
        }
    }
}

#[test]
fn prefix_grants_and_keyspace_grants_never_overlap() {
    for prefix in [&b""[..], b"x", b"x\0\0\0a"] {
        let refused = with_ada(&[on_prefix(Level::Read, prefix)]);
        assert_matches!(refused, Err(Refusal::Keyspaces(_)));
    }
    let scope = Scope::Keyspace {
        id: 0,
        prefix: b"a".to_vec(),
    };
    let in_keyspace = Change::Grant(
        ada(),
        Grant {
            level: Level::Write,
            scope,
        },
    );
    let policy = with_ada(&[on_prefix(Level::Read, b"r"), in_keyspace]).expect("two grants");
    let rights = policy.rights("ada").expect("added");
    assert!(rights.allows_key(Level::Write, Family::KeyspaceRaw, b"r\0\0\0a"));
    assert!(rights.allows_key(Level::Write, Family::Transactional, b"x\0\0\0a"));
    assert!(!rights.allows_key(Level::Read, Family::KeyspaceRaw, b"r\0\0\0b"));
    assert!(!rights.allows_key(Level::Write, Family::Raw, b"r\0\0\0a"));
}

#[test]
fn a_nested_grant_must_have_a_higher_level() {
    let pair = |outer, inner| with_ada(&[on_prefix(outer, b"a/"), on_prefix(inner, b"a/b")]);
    assert!(pair(Level::Read, Level::Write).is_ok());
    assert_matches!(
        pair(Level::Write, Level::Read),
        Err(Refusal::Overlap { .. })
    );
}

#[test]
fn the_stored_policy_format_stays_readable() {
    let stored = br#"{"revision":2,"is_enabled":false,"users":{"ada":{"secrets":[],"grants":[{"level":"read","scope":{"prefix":[97]}}],"roles":[]}},"roles":{}}"#;
    assert_eq!(
        Policy::decode(stored),
        with_ada(&[on_prefix(Level::Read, b"a")]).ok()
    );
}

#[test]
fn a_password_and_a_token_match_only_their_own_secret() {
    let token = Login::token("Zoë.b", &[7; 32]);
    let secrets = [
        SecretHash::new(token.as_bytes(), [1; 16]),
        SecretHash::new(b"a:b", [2; 16]),
    ];
    let bearer = Login::from_header(format!("Bearer {token}").as_bytes()).expect("a token");
    assert_eq!(
        (&*bearer.user, bearer.verify(&secrets)),
        ("Zoë.b", Some(secrets[0]))
    );
    let basic = Login::from_header(b"basic YWRhOmE6Yg==").expect("ada:a:b");
    assert_eq!(basic.verify(&secrets), Some(secrets[1]));
    assert_eq!(basic.verify(&secrets[..1]), None);
    assert_eq!(format!("{basic:?}"), "Login(ada)");
}

#[test]
fn failed_logins_throttle_the_user_and_address_except_for_known_clients() {
    let [home, guesser, other] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
    let (mut throttle, now, second) = (Throttle::default(), Duration::ZERO, Duration::from_secs(1));
    throttle.on_success("ada", home);
    (0..40).for_each(|_| throttle.on_failure("ada", guesser, now));
    assert_eq!(throttle.delay("ada", other, now), second);
    assert_eq!(throttle.delay("bo", guesser, now), second);
    assert!(throttle.delay("ada", home, now).is_zero());
    assert!(throttle.delay("bo", other, now).is_zero());
    assert!(throttle.delay("ada", guesser, second).is_zero());
}

#[test]
fn only_a_name_that_was_never_a_user_has_full_access_before_authentication() {
    let added = with_ada(&[]).expect("a user");
    let removed = with_ada(&[Change::Remove(ada())]).expect("removed");
    for policy in [&added, &removed] {
        assert!(policy.gives_full_access("bob") && !policy.gives_full_access("ada"));
    }
    let again = [Change::Add(ada()), Change::Grant(ada(), Grant::EVERYTHING)];
    let again = removed.with_changes(&again).expect("added");
    assert!(again.gives_full_access("ada"));
    // Release 0.1.5 refuses a policy with this field.
    assert!(!String::from_utf8_lossy(&again.encode()).contains("removed"));
    let enabled = again.with_changes(&[Change::Enable]).expect("enabled");
    assert!(!enabled.gives_full_access("bob"));
}

#[test]
fn a_prefix_is_at_most_as_long_as_a_key() {
    let grant = |bytes| with_ada(&[on_prefix(Level::Read, &vec![b'a'; bytes])]);
    assert_matches!(grant(64 << 10), Ok(_));
    assert_matches!(grant((64 << 10) + 1), Err(Refusal::PrefixTooLong(_)));
}
