//! Chooses the advertised address of a process that listens on a wildcard address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tinykv_env::interface_addresses;

/// Returns the address to advertise if no flag names one. This is `bound` itself or, if `bound` is
/// a wildcard, the host's first non-loopback address.
pub fn reachable_address(bound: SocketAddr) -> SocketAddr {
    if !bound.ip().is_unspecified() {
        return bound;
    }
    let own = interface_addresses().unwrap_or_else(|error| {
        tracing::warn!("cannot list the addresses of this host: {error}");
        Vec::new()
    });
    SocketAddr::new(choose(bound, &own), bound.port())
}

/// Logs a warning that names the advertised address if `addr`, the value of `--addr`, is a
/// wildcard.
pub fn warn_if_wildcard(addr: SocketAddr, told: &str) {
    if addr.ip().is_unspecified() {
        tracing::warn!(
            "--addr {addr} is a wildcard address, so {told} is advertised; choose another \
             address with --advertise-addr"
        );
    }
}

/// Returns whether `host:port` is a wildcard address, which other hosts cannot connect to.
pub fn is_unspecified(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

fn choose(bound: SocketAddr, own: &[IpAddr]) -> IpAddr {
    let is_reachable = |ip: &&IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        // A socket bound to 0.0.0.0 does not accept IPv6 connections.
        IpAddr::V6(ip) => bound.is_ipv6() && !ip.is_loopback() && !ip.is_unicast_link_local(),
    };
    let mut reachable = own.iter().filter(is_reachable);
    let first = reachable.clone().next();
    let chosen = reachable.find(|ip| ip.is_ipv4()).or(first);
    chosen.copied().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(bound: &str, own: &[&str]) -> String {
        let own = own.iter().map(|ip| ip.parse().expect("an address"));
        let own: Vec<IpAddr> = own.collect();
        choose(bound.parse().expect("an address"), &own).to_string()
    }

    #[test]
    fn the_first_externally_reachable_address_is_chosen() {
        let own = ["127.0.0.1", "169.254.3.4", "10.0.0.5", "172.17.0.1", "::1"];
        assert_eq!(chosen("0.0.0.0:1", &own), "10.0.0.5");
        assert_eq!(chosen("[::]:1", &own), "10.0.0.5");
        let modern = ["127.0.0.1", "::1", "fe80::1", "2001:db8::5"];
        assert_eq!(chosen("[::]:1", &modern), "2001:db8::5");
        assert_eq!(chosen("0.0.0.0:1", &modern), "127.0.0.1");
        assert_eq!(chosen("0.0.0.0:1", &[]), "127.0.0.1");
    }

    #[test]
    fn a_non_wildcard_address_is_advertised_unchanged() {
        let bound = "127.0.0.1:5".parse().expect("an address");
        assert_eq!(reachable_address(bound), bound);
        for address in ["0.0.0.0:5", "[::]:5", "0.0.0.0"] {
            assert!(is_unspecified(address), "{address}");
        }
        for address in ["127.0.0.1:5", "host:5", "[::1]:5", "10.0.0.0:5"] {
            assert!(!is_unspecified(address), "{address}");
        }
    }
}
