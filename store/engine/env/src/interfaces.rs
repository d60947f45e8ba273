//! The addresses of this host.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Returns the addresses of the network interfaces that are up, in interface order.
///
/// # Errors
/// Fails if the operating system cannot list the interfaces.
pub fn interface_addresses() -> io::Result<Vec<IpAddr>> {
    let mut first: *mut libc::ifaddrs = std::ptr::null_mut();
    // SAFETY: `first` is writable; it is freed below and nowhere else.
    if unsafe { libc::getifaddrs(&raw mut first) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let mut addresses = Vec::new();
    let mut next = first;
    // SAFETY: the list and everything it points to stay unchanged until `freeifaddrs`, and its last
    // entry has a null `ifa_next`.
    while let Some(entry) = unsafe { next.as_ref() } {
        let is_up = entry.ifa_flags & libc::IFF_UP.unsigned_abs() != 0;
        // SAFETY: `ifa_addr` is null or points to an address of the type that its family specifies.
        if let Some(address) = unsafe { parse_sockaddr(entry.ifa_addr) }.filter(|_| is_up) {
            addresses.push(address);
        }
        next = entry.ifa_next;
    }
    // SAFETY: `first` came from getifaddrs, and nothing refers to the list any more.
    unsafe { libc::freeifaddrs(first) };
    Ok(addresses)
}

/// # Safety
/// `raw` must be null or point to a socket address of the length that its family implies.
unsafe fn parse_sockaddr(raw: *const libc::sockaddr) -> Option<IpAddr> {
    // SAFETY: guaranteed by the caller (see above); every socket address begins with its family.
    let family = i32::from(unsafe { raw.as_ref() }?.sa_family);
    match family {
        libc::AF_INET => {
            // SAFETY: the family shows that the address has this type, and it is copied with an
            // unaligned read.
            let found = unsafe { raw.cast::<libc::sockaddr_in>().read_unaligned() };
            let number = u32::from_be(found.sin_addr.s_addr);
            Some(IpAddr::V4(Ipv4Addr::from(number)))
        }
        libc::AF_INET6 => {
            // SAFETY: as above.
            let found = unsafe { raw.cast::<libc::sockaddr_in6>().read_unaligned() };
            Some(IpAddr::V6(Ipv6Addr::from(found.sin6_addr.s6_addr)))
        }
        _ => None,
    }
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
