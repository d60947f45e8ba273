//! Tests of address parsing and its error messages.

use proptest::prelude::*;
use tonic::transport::Uri;

use super::*;

#[test]
fn an_address_is_parsed_into_host_and_port() {
    for (given, bare) in [
        ("a:1", "a:1"),
        ("http://db.example:2379/", "db.example:2379"),
        ("HTTP://a:1/pd/api", "a:1"),
        ("127.0.0.1:2379", "127.0.0.1:2379"),
        ("127.1:2379", "127.1:2379"),
        ("[::1]:2379", "[::1]:2379"),
        ("db_1.example.:2379", "db_1.example.:2379"),
    ] {
        assert_eq!(parse(given), Ok(bare), "{given}");
    }
}

#[test]
fn an_invalid_address_is_reported_with_the_expected_form() {
    for (given, words) in [
        (
            "db.example",
            "has no port; give host:port, such as db.example:2379",
        ),
        ("http://db.example/", "such as db.example:2379"),
        ("::1", "such as [::1]:2379"),
        ("[::1]", "such as [::1]:2379"),
        (
            "https://a:1",
            "does not begin with https://; give host:port, such as a:1",
        ),
        ("https://a", "such as a:2379"),
        (
            "pd://a:1/",
            "does not begin with pd://; give host:port, such as a:1",
        ),
        ("", "is not an address"),
        ("a:0", "is not an address"),
        ("a:65536", "is not an address"),
        ("a:+1", "is not an address"),
        (":2379", "is not an address"),
        ("a b:1", "is not an address"),
        ("a:b:1", "is not an address"),
        ("a,b:1", "is not an address"),
        ("a..b:1", "is not an address"),
        ("a%b:1", "is not an address"),
        ("user@a:1", "is not an address"),
        ("größe:1", "is not an address"),
        ("127.0.0.256:1", "is not an address"),
        ("[::1:2379", "is not an address"),
        ("[a]:2379", "is not an address"),
    ] {
        let error = parse(given).expect_err(given).to_string();
        assert!(error.contains(words), "{given}: {error}");
    }
    let long = format!("{}:1", "a.".repeat(200));
    parse(&long).expect_err("no name is so long");
}

#[test]
fn a_list_is_refused_for_one_wrong_address() {
    let list = |text: &str| text.parse::<PlacementAddresses>();
    let both = list("a:1, http://b:2/,a:1").expect("two addresses");
    assert_eq!(*both, ["a:1".to_owned(), "b:2".to_owned()]);
    assert_eq!(list(&both.to_string()), Ok(both));
    assert_eq!(list(" "), Err(AddressError::Missing));
    assert_eq!(
        PlacementAddresses::new(Vec::<String>::new()),
        Err(AddressError::Missing)
    );
    for wrong in ["a:1,b", "a:1,", ",a:1", "a:1;b:2"] {
        list(wrong).expect_err(wrong);
    }
    let many = (1..=65).map(|port| format!("a:{port}"));
    assert_eq!(
        PlacementAddresses::new(many),
        Err(AddressError::TooMany { given: 65 })
    );
}

proptest! {
    /// Every accepted address is usable, so a malformed one never surfaces only at the deadline.
    #[test]
    fn every_accepted_address_has_a_host_and_a_port(
        text in "(http://)?[a-c0-9.:@%?#\\[\\]_ ,é-]{0,12}(:[0-9]{1,5})?/?"
    ) {
        if let Ok(bare) = parse(&text) {
            let uri: Uri = format!("http://{bare}").parse().expect("an address");
            let host = uri.host().expect("a host");
            let port = uri.port_u16().expect("a port");
            prop_assert!(port > 0);
            prop_assert!(bare.starts_with(host));
            prop_assert_eq!(parse(bare), Ok(bare));
        }
    }
}
