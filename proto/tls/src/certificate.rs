//! The certificate fields that TinyKV uses (RFC 5280, 4.1). rustls verifies certificates, and this module only
//! reads them.

use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};

/// The organizational unit (`OU`) that marks the certificate of a store or a placement member.
pub const PROCESS_UNIT: &str = "tinykv-process";

/// The encoded object identifiers 2.5.4.3, 2.5.4.11, 2.5.29.17, 2.5.29.37 and 1.3.6.1.5.5.7.3.1.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const ORGANIZATIONAL_UNIT: &[u8] = &[0x55, 4, 11];
const SUBJECT_ALTERNATIVE_NAME: &[u8] = &[0x55, 29, 17];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const SERVER_AUTHENTICATION: &[u8] = &[0x2B, 6, 1, 5, 5, 7, 3, 1];

/// The first bytes of the DER elements that this module reads.
mod tag {
    pub(super) const OCTET_STRING: u8 = 0x04;
    pub(super) const OBJECT_IDENTIFIER: u8 = 0x06;
    /// The types of string that are subsets of UTF-8.
    pub(super) const STRINGS: [u8; 4] = [0x0C, 0x12, 0x13, 0x16];
    pub(super) const UTC_TIME: u8 = 0x17;
    pub(super) const GENERALIZED_TIME: u8 = 0x18;
    pub(super) const SEQUENCE: u8 = 0x30;
    pub(super) const SET: u8 = 0x31;
    pub(super) const DNS_NAME: u8 = 0x82;
    pub(super) const IP_ADDRESS: u8 = 0x87;
    pub(super) const VERSION: u8 = 0xA0;
    pub(super) const EXTENSIONS: u8 = 0xA3;
    /// If all these bits are set, the tag continues in further bytes. Certificates have no such tags.
    pub(super) const LONG: u8 = 0x1F;
}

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

/// The fields of a certificate, still encoded.
struct Fields<'a> {
    /// The start and the end.
    validity: [Element<'a>; 2],
    /// The attributes of the subject.
    subject: Vec<Property<'a>>,
    extensions: Vec<Property<'a>>,
}

/// An attribute of a name, or an extension.
struct Property<'a> {
    id: &'a [u8],
    value: Element<'a>,
}

/// An element of DER (X.690, 8.1).
#[derive(Clone, Copy)]
struct Element<'a> {
    tag: u8,
    contents: &'a [u8],
}

impl Certificate {
    /// Reads a certificate in DER. Its signature is not checked.
    pub fn parse(der: &[u8]) -> Option<Certificate> {
        let fields = Fields::parse(der)?;
        let [not_before, not_after] = fields.validity;
        let mut units = values(&fields.subject, ORGANIZATIONAL_UNIT);
        Some(Certificate {
            name: fields.name().unwrap_or_default().to_owned(),
            is_process: units.any(|unit| unit.text(&tag::STRINGS) == Some(PROCESS_UNIT)),
            not_before: time(not_before)?,
            not_after: time(not_after)?,
        })
    }
}

/// Returns the DNS names and IP addresses of a certificate in DER.
pub(crate) fn hosts(der: &[u8]) -> Option<Vec<String>> {
    let host = |name: Element<'_>| {
        if name.tag != tag::IP_ADDRESS {
            return name.text(&[tag::DNS_NAME]).map(str::to_owned);
        }
        let v4 = <[u8; 4]>::try_from(name.contents).map(IpAddr::from);
        let address = v4.or_else(|_| <[u8; 16]>::try_from(name.contents).map(IpAddr::from));
        Some(address.ok()?.to_string())
    };
    let names = Fields::parse(der)?.alternative_names()?;
    Some(names.into_iter().filter_map(host).collect())
}

/// Returns whether a server may present a certificate in DER.
pub(crate) fn allows_servers(der: &[u8]) -> Option<bool> {
    let fields = Fields::parse(der)?;
    let Some(usages) = values(&fields.extensions, EXTENDED_KEY_USAGE).next() else {
        return Some(true);
    };
    let usages = usages.only_item(tag::OCTET_STRING)?.items(tag::SEQUENCE)?;
    Some(usages.iter().any(|it| it.contents == SERVER_AUTHENTICATION))
}

impl<'a> Fields<'a> {
    fn parse(mut der: &'a [u8]) -> Option<Fields<'a>> {
        let signed = *Element::take(&mut der)?.items(tag::SEQUENCE)?.first()?;
        let fields = signed.items(tag::SEQUENCE)?;
        let has_version = fields.first()?.tag == tag::VERSION;
        // The serial number, the algorithm and the issuer come first.
        let [_, _, _, validity, name, _key, optional @ ..] = &fields[usize::from(has_version)..]
        else {
            return None;
        };
        let mut subject = Vec::new();
        for part in name.items(tag::SEQUENCE)? {
            subject.extend(part.properties(tag::SET)?);
        }
        let mut extensions = Vec::new();
        for field in optional.iter().filter(|it| it.tag == tag::EXTENSIONS) {
            extensions.extend(
                field
                    .only_item(tag::EXTENSIONS)?
                    .properties(tag::SEQUENCE)?,
            );
        }
        Some(Fields {
            validity: validity.items(tag::SEQUENCE)?.try_into().ok()?,
            subject,
            extensions,
        })
    }

    fn name(&self) -> Option<&'a str> {
        let mut names = values(&self.subject, COMMON_NAME);
        match (names.next(), names.next()) {
            (Some(name), None) => name.text(&tag::STRINGS),
            (Some(_), Some(_)) => None,
            (None, _) => {
                let mut others = self.alternative_names()?.into_iter();
                let first = others.find(|it| it.tag == tag::DNS_NAME)?;
                first.text(&[tag::DNS_NAME])
            }
        }
    }

    /// Returns `None` if the extension is malformed or repeated.
    fn alternative_names(&self) -> Option<Vec<Element<'a>>> {
        let mut extensions = values(&self.extensions, SUBJECT_ALTERNATIVE_NAME);
        match (extensions.next(), extensions.next()) {
            (None, _) => Some(Vec::new()),
            (Some(names), None) => names.only_item(tag::OCTET_STRING)?.items(tag::SEQUENCE),
            (Some(_), Some(_)) => None,
        }
    }
}

impl<'a> Element<'a> {
    /// Removes the first element from `der`.
    fn take(der: &mut &'a [u8]) -> Option<Element<'a>> {
        let (tag, first) = (*der.split_off_first()?, *der.split_off_first()?);
        let len = match first {
            0..=0x7F => usize::from(first),
            // The length follows in one to three bytes.
            0x81..=0x83 => {
                let bytes = der.split_off(..usize::from(first - 0x80))?.iter();
                bytes.fold(0, |len, byte| len << 8 | usize::from(*byte))
            }
            _ => return None,
        };
        let contents = der.split_off(..len)?;
        (tag & tag::LONG != tag::LONG).then_some(Element { tag, contents })
    }

    /// Returns the elements inside this one, if it has the tag.
    fn items(mut self, tag: u8) -> Option<Vec<Element<'a>>> {
        let mut items = Vec::new();
        while !self.contents.is_empty() {
            items.push(Element::take(&mut self.contents)?);
        }
        (self.tag == tag).then_some(items)
    }

    fn only_item(self, tag: u8) -> Option<Element<'a>> {
        let [item] = self.items(tag)?.try_into().ok()?;
        Some(item)
    }

    /// Reads a list of properties. An extension may have a flag between its identifier and its value.
    fn properties(self, tag: u8) -> Option<Vec<Property<'a>>> {
        let property = |item: Element<'a>| match item.items(tag::SEQUENCE)?[..] {
            [id, value] | [id, _, value] if id.tag == tag::OBJECT_IDENTIFIER => Some(Property {
                id: id.contents,
                value,
            }),
            _ => None,
        };
        self.items(tag)?.into_iter().map(property).collect()
    }

    /// Returns the contents as text, if the element has one of the tags.
    fn text(self, tags: &[u8]) -> Option<&'a str> {
        let text = str::from_utf8(self.contents).ok()?;
        tags.contains(&self.tag).then_some(text)
    }
}

fn values<'a>(properties: &[Property<'a>], id: &[u8]) -> impl Iterator<Item = Element<'a>> {
    let matching = properties.iter().filter(move |it| it.id == id);
    matching.map(|it| it.value)
}

/// Reads `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ`. A time before 1970 becomes the start of that year.
fn time(value: Element<'_>) -> Option<SystemTime> {
    let text = value.text(&[tag::UTC_TIME, tag::GENERALIZED_TIME])?;
    let digits = text.strip_suffix('Z')?;
    let digits = match value.tag {
        tag::UTC_TIME if digits < "50" => format!("20{digits}"),
        tag::UTC_TIME => format!("19{digits}"),
        _ => digits.to_owned(),
    };
    if digits.len() != 14 || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }
    let year = &digits[..4];
    if year < "1970" {
        return Some(UNIX_EPOCH);
    }
    let [month, day, hour, minute, second] = [4, 6, 8, 10, 12].map(|at| &digits[at..at + 2]);
    humantime::parse_rfc3339(&format!("{year}-{month}-{day}T{hour}:{minute}:{second}Z")).ok()
}
