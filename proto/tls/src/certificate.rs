//! The certificate fields that TinyKV uses.

use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, X509Certificate};

/// The organizational unit (`OU`) that marks the certificate of a store or a placement member.
pub const PROCESS_UNIT: &str = "tinykv-process";

/// The Unix time of the last second with a four-digit year.
const SECONDS_MAX: i64 = 253_402_300_799;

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
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let time = |time: ASN1Time| {
            UNIX_EPOCH + Duration::from_secs(time.timestamp().clamp(0, SECONDS_MAX).unsigned_abs())
        };
        let mut units = certificate.subject().iter_organizational_unit();
        Some(Certificate {
            name: name(&certificate).unwrap_or_default().to_owned(),
            is_process: units.any(|unit| unit.as_str() == Ok(PROCESS_UNIT)),
            not_before: time(certificate.validity().not_before),
            not_after: time(certificate.validity().not_after),
        })
    }
}

/// Returns the DNS names and IP addresses of the first certificate in a PEM file, or `None` if it has no
/// certificate.
pub fn hosts(pem: &[u8]) -> Option<Vec<String>> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem).ok()?;
    let certificate = pem.parse_x509().ok()?;
    let extension = certificate.subject_alternative_name().ok()?;
    let names = extension.iter().flat_map(|it| &it.value.general_names);
    let host = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            Some(address.ok()?.to_string())
        }
        _ => None,
    };
    Some(names.filter_map(host).collect())
}

fn name<'a>(certificate: &'a X509Certificate<'a>) -> Option<&'a str> {
    let mut names = certificate.subject().iter_common_name();
    match (names.next(), names.next()) {
        (Some(name), None) => name.as_str().ok(),
        (Some(_), Some(_)) => None,
        (None, _) => {
            let others = certificate.subject_alternative_name().ok()??;
            others
                .value
                .general_names
                .iter()
                .find_map(|name| match name {
                    GeneralName::DNSName(name) => Some(*name),
                    _ => None,
                })
        }
    }
}
