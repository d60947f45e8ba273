//! Tests the fields that TinyKV reads from certificates, which decide who a caller is.

use std::time::{Duration, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{
    CertificateParams, CustomExtension, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, KeyPair, date_time_ymd,
};
use tinykv_tls::{Certificate, PROCESS_UNIT, Tls, certificate_with_served_hosts, hosts};

const UTF8_STRING: u8 = 0x0C;

fn parameters(subject: &[(DnType, &str)], hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(|it| (*it).to_owned()).collect();
    let mut parameters = CertificateParams::new(hosts).expect("valid hosts");
    parameters.distinguished_name = DistinguishedName::new();
    for (kind, text) in subject {
        let value = DnValue::Utf8String((*text).to_owned());
        parameters.distinguished_name.push(kind.clone(), value);
    }
    parameters
}

fn signed(parameters: &CertificateParams) -> rcgen::Certificate {
    let key = KeyPair::generate().expect("a key");
    parameters.self_signed(&key).expect("a certificate")
}

fn parsed(parameters: &CertificateParams) -> Certificate {
    Certificate::parse(signed(parameters).der()).expect("it parses")
}

/// Replaces each occurrence of `old`. The signature becomes wrong, which parsing does not check.
fn replace(der: &mut [u8], old: &[u8], new: &[u8]) {
    for start in 0..=der.len() - old.len() {
        if der[start..].starts_with(old) {
            der[start..start + old.len()].copy_from_slice(new);
        }
    }
}

#[test]
fn the_name_is_the_only_common_name_or_else_the_first_dns_name() {
    let hosts = ["10.0.0.1", "a.example", "b.example"];
    let name = |subject: &[(DnType, &str)]| parsed(&parameters(subject, &hosts)).name;
    assert_eq!(name(&[(DnType::CommonName, "zoë")]), "zoë");
    assert_eq!(name(&[(DnType::OrganizationName, "shop")]), "a.example");
    let second = DnType::CustomDnType(vec![2, 5, 4, 3]);
    assert_eq!(name(&[(DnType::CommonName, "ann"), (second, "admin")]), "");
    assert_eq!(parsed(&parameters(&[], &["10.0.0.1"])).name, "");
}

#[test]
fn a_malformed_attribute_does_not_hide_a_second_common_name() {
    let second = DnType::CustomDnType(vec![2, 5, 4, 3]);
    let subject = [
        (DnType::CommonName, "admin"),
        (DnType::OrganizationName, "shop"),
        (second, "ann"),
    ];
    let mut der = signed(&parameters(&subject, &[])).der().to_vec();
    // The organization's attribute, which is a sequence, becomes an octet string.
    replace(
        &mut der,
        &[0x30, 11, 6, 3, 0x55, 4, 10],
        &[4, 11, 6, 3, 0x55, 4, 10],
    );
    assert_eq!(Certificate::parse(&der), None);
}

#[test]
fn a_malformed_first_dns_name_gives_no_name() {
    let mut der = signed(&parameters(&[], &["a.example", "b.example"]))
        .der()
        .to_vec();
    replace(&mut der, b"a.example", b"\xFF.example");
    assert_eq!(Certificate::parse(&der).expect("it parses").name, "");
}

#[test]
fn repeated_alternative_names_give_no_name_and_no_hosts() {
    let mut parameters = parameters(&[], &["a.example"]);
    let names = b"\x30\x0B\x82\x09b.example".to_vec();
    let extension = CustomExtension::from_oid_content(&[2, 5, 29, 99], names);
    parameters.custom_extensions.push(extension);
    // The extension gets its identifier afterwards, so that the generator sees no repetition.
    let mut der = signed(&parameters).der().to_vec();
    replace(&mut der, &[6, 3, 0x55, 29, 99], &[6, 3, 0x55, 29, 17]);
    assert_eq!(Certificate::parse(&der).expect("it parses").name, "");
    let pem = format!(
        "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
        BASE64_STANDARD.encode(der)
    );
    assert_eq!(hosts(pem.as_bytes()), None);
}

#[test]
fn a_byte_order_mark_within_a_bundle_hides_no_certificate() {
    let pem = signed(&parameters(&[(DnType::CommonName, "authority")], &[])).pem();
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, format!("# The first file\r\n\u{FEFF}{pem}")).expect("written");
    assert_eq!(Tls::new(file.path()).err().map(|it| it.to_string()), None);
}

#[test]
fn only_the_exact_unit_marks_a_process() {
    let is_process = |subject: &[(DnType, &str)]| parsed(&parameters(subject, &[])).is_process;
    let unit = || DnType::OrganizationalUnitName;
    let second = DnType::CustomDnType(vec![2, 5, 4, 11]);
    assert!(is_process(&[(unit(), PROCESS_UNIT)]));
    assert!(is_process(&[(unit(), "shop"), (second, PROCESS_UNIT)]));
    assert!(!is_process(&[(unit(), "tinykv-processes")]));
    assert!(!is_process(&[(unit(), "TinyKV-Process")]));
    assert!(!is_process(&[(DnType::OrganizationName, PROCESS_UNIT)]));
    assert!(!is_process(&[(DnType::CommonName, PROCESS_UNIT)]));
}

#[test]
fn only_strings_that_are_subsets_of_utf8_count() {
    let subject = [
        (DnType::CommonName, PROCESS_UNIT),
        (DnType::OrganizationalUnitName, PROCESS_UNIT),
    ];
    let original = signed(&parameters(&subject, &["a.example"]));
    let encoded = |tag: u8| {
        [
            &[tag, PROCESS_UNIT.len() as u8][..],
            PROCESS_UNIT.as_bytes(),
        ]
        .concat()
    };
    for tag in 0..=u8::MAX {
        let mut der = original.der().to_vec();
        replace(&mut der, &encoded(UTF8_STRING), &encoded(tag));
        let found = Certificate::parse(&der);
        // The others are the numeric, printable and IA5 strings.
        let is_text = [UTF8_STRING, 0x12, 0x13, 0x16].contains(&tag);
        let is_process = found.as_ref().is_some_and(|it| it.is_process);
        assert_eq!(is_process, is_text, "tag {tag:#x}");
        let name = found.map(|it| it.name).unwrap_or_default();
        assert_eq!(
            name,
            if is_text { PROCESS_UNIT } else { "" },
            "tag {tag:#x}"
        );
    }
}

#[test]
fn validity_is_read_in_both_forms_of_time() {
    for (year, seconds) in [
        (1950, 0),
        (2000, 946_684_800),
        (2049, 2_493_072_000),
        (2050, 2_524_608_000),
        (9999, 253_370_764_800),
    ] {
        let mut parameters = parameters(&[(DnType::CommonName, "ann")], &[]);
        parameters.not_before = date_time_ymd(year, 1, 1);
        parameters.not_after = date_time_ymd(9999, 1, 2);
        let found = parsed(&parameters);
        assert_eq!(found.not_before, UNIX_EPOCH + Duration::from_secs(seconds));
        assert_eq!(
            found.not_after,
            UNIX_EPOCH + Duration::from_secs(253_370_851_200)
        );
    }
}

#[test]
fn hosts_are_served_unless_the_usages_exclude_servers() {
    use ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};

    let names = ["a.example", "10.0.0.1", "::1"];
    for (usages, count) in [
        (vec![], 3),
        (vec![ClientAuth, ServerAuth], 3),
        (vec![ClientAuth], 0),
        (vec![Any], 0),
    ] {
        let mut parameters = parameters(&[], &names);
        parameters.extended_key_usages = usages;
        let pem = signed(&parameters).pem();
        assert_eq!(hosts(pem.as_bytes()).expect("it parses"), names);
        let (_, served) = certificate_with_served_hosts(pem.as_bytes()).expect("it parses");
        assert_eq!(served, names[..count]);
    }
}

#[test]
fn a_truncated_certificate_is_refused() {
    let whole = signed(&parameters(&[(DnType::CommonName, "ann")], &[]));
    for len in 0..whole.der().len() {
        assert_eq!(Certificate::parse(&whole.der()[..len]), None, "{len} bytes");
    }
}
