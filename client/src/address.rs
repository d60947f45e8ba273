//! Network addresses, validated before anything is sent.

use std::fmt;
use std::ops::Deref;
use std::str::FromStr;
use std::sync::Arc;

use thiserror::Error;

/// The default port of a placement member.
const PLACEMENT_PORT: u16 = 2379;

/// Maximum number of addresses that a client keeps.
pub(crate) const ADDRESSES_MAX: usize = 64;

/// Maximum lengths of a host name and of each dot-separated label.
const HOST_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// The `host:port` address of a process. It can be parsed from that form or from a URL such as
/// `http://host:port/`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address(Arc<str>);

/// A comma-separated list of placement members' `host:port` addresses. A subset of the members is
/// enough.
///
/// Parsing rejects an invalid address with an error that shows the correct form. The list can be
/// passed to `connect` of each client.
///
/// ```
/// use tinykv_client::PlacementAddresses;
///
/// # fn main() -> Result<(), tinykv_client::AddressError> {
/// let placement: PlacementAddresses = "db1:2379,db2:2379".parse()?;
/// assert_eq!(placement.len(), 2);
///
/// let wrong = "https://db1".parse::<PlacementAddresses>();
/// assert!(wrong.is_err());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementAddresses {
    /// One or more distinct `host:port` addresses.
    addresses: Vec<String>,
}

/// An invalid placement address. Both `Display` and `Debug` explain the correct form.
#[derive(Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum AddressError {
    /// The port is missing.
    #[error("the address `{address}` has no port; give host:port, such as {suggestion}")]
    NoPort {
        /// The given address.
        address: String,
        /// The same host with the default port.
        suggestion: String,
    },
    /// The address has a scheme other than `http://`.
    #[error(
        "`{address}`: an address does not begin with {scheme}://; give host:port, such as {suggestion}"
    )]
    Scheme {
        /// The given address.
        address: String,
        /// The unsupported scheme.
        scheme: String,
        /// The same host and port without the scheme.
        suggestion: String,
    },
    /// The text is not a valid `host:port`.
    #[error("`{address}` is not an address; give host:port")]
    Invalid {
        /// The given text.
        address: String,
    },
    /// No address was given.
    #[error("no address was given; give host:port, such as 127.0.0.1:{PLACEMENT_PORT}")]
    Missing,
    /// More addresses were given than a client keeps.
    #[error(
        "{given} addresses were given; give at most {ADDRESSES_MAX} (not every member has to be \
         listed)"
    )]
    TooMany {
        /// Number of addresses given.
        given: usize,
    },
}

impl fmt::Debug for AddressError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Address {
    /// Returns the address as `host:port`.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl AsRef<str> for Address {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

/// Formats the address as `host:port`.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Address, AddressError> {
        parse(text.trim()).map(|address| Address(address.into()))
    }
}

impl PlacementAddresses {
    /// Validates `host:port` addresses and removes duplicates.
    ///
    /// # Errors
    /// Fails on the first invalid address, even if others are valid.
    pub fn new<A: AsRef<str>>(
        given: impl IntoIterator<Item = A>,
    ) -> Result<PlacementAddresses, AddressError> {
        let mut addresses: Vec<String> = Vec::new();
        for address in given {
            let address = parse(address.as_ref())?;
            if !addresses.iter().any(|known| known == address) {
                addresses.push(address.to_owned());
            }
        }
        match addresses.len() {
            0 => Err(AddressError::Missing),
            given if given > ADDRESSES_MAX => Err(AddressError::TooMany { given }),
            _ => Ok(PlacementAddresses { addresses }),
        }
    }
}

/// Parses comma-separated addresses.
impl FromStr for PlacementAddresses {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<PlacementAddresses, AddressError> {
        if text.trim().is_empty() {
            return Err(AddressError::Missing);
        }
        PlacementAddresses::new(text.split(',').map(str::trim))
    }
}

impl Deref for PlacementAddresses {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.addresses
    }
}

/// Formats the addresses as a comma-separated list.
impl fmt::Display for PlacementAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.addresses.join(","))
    }
}

/// Returns the error message for an address whose server does not implement placement's API.
pub(crate) fn not_placement_message(address: &Address) -> String {
    format!(
        "{address} answers, but is not a placement member (perhaps it is a store): give the address \
         of a placement member, by default port {PLACEMENT_PORT}"
    )
}

/// Extracts the `host:port` from an address, which may begin with `http://` and end with a path.
fn parse(text: &str) -> Result<&str, AddressError> {
    let (scheme, rest) = match text.split_once("://") {
        Some((scheme, rest)) => (Some(scheme), rest),
        None => (None, text),
    };
    let bare = rest.split('/').next().unwrap_or(rest);
    let invalid = || AddressError::Invalid {
        address: text.to_owned(),
    };
    let (host, port) = split_host_port(bare).ok_or_else(invalid)?;
    let suggestion = || format!("{host}:{}", port.unwrap_or(PLACEMENT_PORT));
    match (scheme, port) {
        (Some(scheme), _) if !scheme.eq_ignore_ascii_case("http") => Err(AddressError::Scheme {
            address: text.to_owned(),
            scheme: scheme.to_owned(),
            suggestion: suggestion(),
        }),
        (_, None) => Err(AddressError::NoPort {
            address: text.to_owned(),
            suggestion: suggestion(),
        }),
        (_, Some(_)) => Ok(bare),
    }
}

/// Splits an address into its host and optional port. An IPv6 host is returned in brackets.
fn split_host_port(address: &str) -> Option<(String, Option<u16>)> {
    if is_ipv6(address) {
        return Some((format!("[{address}]"), None));
    }
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => {
            let is_number = port.bytes().all(|byte| byte.is_ascii_digit());
            let port: u16 = port.parse().ok().filter(|port| is_number && *port != 0)?;
            (host, Some(port))
        }
        _ => (address, None),
    };
    let is_host = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']').is_some_and(is_ipv6),
        None => is_valid_host(host),
    };
    is_host.then(|| (host.to_owned(), port))
}

fn is_ipv6(text: &str) -> bool {
    text.parse::<std::net::Ipv6Addr>().is_ok()
}

/// Returns whether `host` is a valid host name or IPv4 address.
fn is_valid_host(host: &str) -> bool {
    let labels: Vec<&str> = host.strip_suffix('.').unwrap_or(host).split('.').collect();
    let is_label = |label: &&str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(is_allowed)
    };
    let is_number = |label: &&str| label.bytes().all(|byte| byte.is_ascii_digit());
    let is_ipv4 = labels.len() == 4 && labels.iter().all(is_number);
    host.len() <= HOST_BYTES_MAX
        && labels.iter().all(is_label)
        && (!is_ipv4 || labels.iter().all(|label| label.parse::<u8>().is_ok()))
}

#[cfg(test)]
mod tests;
