//! The certificate fields that TinyKV uses (RFC 5280, 4.1). rustls verifies certificates, and this module only
//! reads them.

use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use x509_parser::asn1_rs::{Any, Class, SequenceOf, SetOf, Tag};
use x509_parser::prelude::{
    ASN1Time, AttributeTypeAndValue, FromDer, GeneralName, X509Certificate,
};

/// The organizational unit (`OU`) that marks the certificate of a store or a placement member.
pub const PROCESS_UNIT: &str = "tinykv-process";

/// The tag of a DNS name among the alternative names (RFC 5280, 4.2.1.6).
const DNS_NAME_TAG: Tag = Tag(2);

/// The subject and validity of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The common name, or else the first DNS name. Empty if the certificate has neither, or has
    /// several common names.
    pub name: String,
    /// Whether the subject has the unit [`PROCESS_UNIT`].
    pub is_process: bool,
    /// The start of the validity period.
    pub not_before: SystemTime,
    /// The end of the validity period.
    pub not_after: SystemTime,
}

impl Certificate {
    /// Reads a certificate in DER. Its signature is not checked.
    pub fn parse(der: &[u8]) -> Option<Certificate> {
        let certificate = decode(der)?;
        let mut units = certificate.subject().iter_organizational_unit();
        Some(Certificate {
            name: name(&certificate).unwrap_or_default().to_owned(),
            is_process: units.any(|unit| text(unit) == Some(PROCESS_UNIT)),
            not_before: time(certificate.validity().not_before),
            not_after: time(certificate.validity().not_after),
        })
    }
}

/// Returns the DNS names and IP addresses of a certificate in DER.
pub(crate) fn hosts(der: &[u8]) -> Option<Vec<String>> {
    let certificate = decode(der)?;
    let names = alternative_names(&certificate)?;
    Some(names.iter().filter_map(host).collect())
}

/// Returns whether a server may present a certificate in DER.
pub(crate) fn allows_servers(der: &[u8]) -> Option<bool> {
    let certificate = decode(der)?;
    let usages = certificate.extended_key_usage().ok()?;
    Some(usages.is_none_or(|it| it.value.server_auth))
}

fn decode(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    // The library ends a subject silently at a malformed attribute, which could hide a common name.
    let subject = certificate.subject();
    let is_whole = count_attributes(subject.as_raw())? == subject.iter_attributes().count();
    is_whole.then_some(certificate)
}

fn count_attributes(name: &[u8]) -> Option<usize> {
    let (_, parts) = SequenceOf::<SetOf<Any<'_>>>::from_der(name).ok()?;
    Some(parts.iter().map(|part| part.len()).sum())
}

fn name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    let mut names = certificate.subject().iter_common_name();
    match (names.next(), names.next()) {
        (Some(name), None) => text(name),
        (Some(_), Some(_)) => None,
        (None, _) => {
            // A first DNS name that is not text leaves the certificate without a name.
            let mut names = alternative_names(certificate)?.iter();
            dns_name(names.find(|it| {
                matches!(
                    it,
                    GeneralName::DNSName(_) | GeneralName::Invalid(DNS_NAME_TAG, _)
                )
            })?)
        }
    }
}

/// Returns `None` if the extension is malformed or repeated.
fn alternative_names<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a [GeneralName<'a>]> {
    match certificate.subject_alternative_name().ok()? {
        Some(extension) => Some(extension.value.general_names.as_slice()),
        None => Some(&[]),
    }
}

fn dns_name<'a>(name: &GeneralName<'a>) -> Option<&'a str> {
    match *name {
        GeneralName::DNSName(name) => Some(name),
        _ => None,
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    let GeneralName::IPAddress(bytes) = *name else {
        return dns_name(name).map(str::to_owned);
    };
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    Some(address.ok()?.to_string())
}

/// Returns an attribute's value, if it has one of the types of string that are subsets of UTF-8.
fn text<'a>(attribute: &AttributeTypeAndValue<'a>) -> Option<&'a str> {
    // `as_str` compares only the number of the tag, which values of other classes share.
    let header = &attribute.attr_value().header;
    let is_plain = header.class() == Class::Universal && header.is_primitive();
    attribute.as_str().ok().filter(|_| is_plain)
}

/// Converts a time. One before 1970 becomes the start of that year.
fn time(time: ASN1Time) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0))
}
