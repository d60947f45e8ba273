//! Compares the fields that TinyKV reads from certificates with those that `x509-parser` reads.

use std::time::{Duration, UNIX_EPOCH};

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair, date_time_ymd};
use tinykv_tls::{Certificate, PROCESS_UNIT, hosts};
use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, X509Certificate};

fn expected(der: &[u8]) -> Option<Certificate> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let (subject, validity) = (certificate.subject(), certificate.validity());
    let alternative = || {
        let names = &certificate.subject_alternative_name().ok()??.value;
        names.general_names.iter().find_map(|name| match name {
            GeneralName::DNSName(name) => Some(*name),
            _ => None,
        })
    };
    let name = match Vec::from_iter(subject.iter_common_name())[..] {
        [] => alternative(),
        [name] => name.as_str().ok(),
        _ => None,
    };
    let time = |it: ASN1Time| UNIX_EPOCH + Duration::from_secs(it.timestamp().max(0) as u64);
    let mut units = subject.iter_organizational_unit();
    Some(Certificate {
        name: name.unwrap_or_default().to_owned(),
        is_process: units.any(|unit| unit.as_str() == Ok(PROCESS_UNIT)),
        not_before: time(validity.not_before),
        not_after: time(validity.not_after),
    })
}

fn attribute() -> impl Strategy<Value = (DnType, DnValue)> {
    let kind = prop_oneof![
        Just(DnType::CommonName),
        // A second common name.
        Just(DnType::CustomDnType(vec![2, 5, 4, 3])),
        Just(DnType::OrganizationalUnitName),
        Just(DnType::OrganizationName),
    ];
    let text = || prop_oneof![Just(PROCESS_UNIT.to_owned()), "[a-z]{1,200}"];
    let value = prop_oneof![
        prop_oneof![text(), "\\PC{0,9}"].prop_map(DnValue::Utf8String),
        text().prop_map(|it| DnValue::PrintableString(it.try_into().expect("it is printable"))),
        text().prop_map(|it| DnValue::Ia5String(it.try_into().expect("it is ASCII"))),
        text().prop_map(|it| DnValue::BmpString(it.try_into().expect("it is ASCII"))),
    ];
    (kind, value)
}

proptest! {
    #[test]
    fn another_parser_reads_the_same_fields(
        subject in vec(attribute(), 0..4),
        names in vec(prop_oneof!["[a-z]{1,9}\\.example", "10\\.0\\.0\\.[1-9]", "::[1-9]"], 0..3),
        years in (1950..2100, option::of(2040..10_000)),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 50),
    ) {
        let mut parameters = CertificateParams::new(names.clone())?;
        parameters.distinguished_name = DistinguishedName::new();
        for (kind, value) in subject {
            parameters.distinguished_name.push(kind, value);
        }
        parameters.not_before = date_time_ymd(years.0, 2, 28) + Duration::from_secs(99_999);
        parameters.not_after = date_time_ymd(years.1.unwrap_or(2049), 12, 31);
        let certificate = parameters.self_signed(&KeyPair::generate()?)?;
        let der = certificate.der().to_vec();
        prop_assert!(Certificate::parse(&der).is_some());
        prop_assert_eq!(Certificate::parse(&der), expected(&der));
        prop_assert_eq!(hosts(certificate.pem().as_bytes()), Some(names));

        // Either parser may refuse a damaged certificate, but a user's never becomes a process's.
        for (index, byte) in changes {
            let mut damaged = der.clone();
            *index.get_mut(&mut damaged) = byte;
            if let Some((ours, theirs)) = Certificate::parse(&damaged).zip(expected(&damaged)) {
                prop_assert!(!ours.is_process || theirs.is_process, "{damaged:?}");
            }
        }
    }
}
