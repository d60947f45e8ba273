//! The addresses of this host.

use std::io;
use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

/// Returns the addresses of the network interfaces that are up, in interface order.
///
/// # Errors
/// Fails if the operating system cannot list the interfaces.
pub fn interface_addresses() -> io::Result<Vec<IpAddr>> {
    let up = getifaddrs()?.filter(|it| it.flags.contains(InterfaceFlags::IFF_UP));
    Ok(up.filter_map(|it| ip_address(&it.address?)).collect())
}

fn ip_address(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|it| IpAddr::V6(it.ip())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_listed_are_those_of_this_host() {
        let addresses = interface_addresses().expect("a list");
        for address in addresses.iter().filter(|address| address.is_ipv4()) {
            std::net::TcpListener::bind((*address, 0)).expect("one's own address can be bound");
        }
    }
}
