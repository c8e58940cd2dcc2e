//! The address at which other machines reach this one, for a program that has no coordinator to ask.

use std::ffi::CStr;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The address of the interface with the default route, or else of the first one that is up. IPv4 comes first. Loopback if
/// there is no other.
pub fn own_address() -> IpAddr {
    let routes = std::fs::read_to_string("/proc/thread-self/net/route").unwrap_or_default();
    let outward = default_interface(&routes);
    let best =
        interfaces().into_iter().min_by_key(|(name, address)| (address.is_ipv6(), Some(name.as_str()) != outward));
    best.map_or(Ipv4Addr::LOCALHOST.into(), |(_, address)| address)
}

/// The interface of the default route with the lowest metric.
fn default_interface(routes: &str) -> Option<&str> {
    let defaults = routes.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [name, "00000000", _, _, _, _, metric, "00000000", ..] => Some((metric.parse::<u64>().ok()?, name)),
        _ => None,
    });
    defaults.min().map(|(_, name)| name)
}

/// The addresses that another machine can use. Those of interfaces without a link come last.
fn interfaces() -> Vec<(String, IpAddr)> {
    let (mut first, mut found, mut unlinked) = (std::ptr::null_mut(), Vec::new(), Vec::new());
    // SAFETY: the list is the C library's until it is freed, and each address has the type that its family names.
    unsafe {
        if libc::getifaddrs(&raw mut first) != 0 {
            return found;
        }
        for entry in std::iter::successors(first.as_ref(), |entry| entry.ifa_next.as_ref()) {
            let address: IpAddr = match entry.ifa_addr.as_ref().map(|address| i32::from(address.sa_family)) {
                Some(libc::AF_INET) => {
                    let address = entry.ifa_addr.cast::<libc::sockaddr_in>().read_unaligned();
                    Ipv4Addr::from(address.sin_addr.s_addr.to_ne_bytes()).into()
                }
                Some(libc::AF_INET6) => {
                    Ipv6Addr::from(entry.ifa_addr.cast::<libc::sockaddr_in6>().read_unaligned().sin6_addr.s6_addr)
                        .into()
                }
                _ => continue,
            };
            let is_local = address.is_loopback() || matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
            if entry.ifa_flags & libc::IFF_UP.cast_unsigned() != 0 && !is_local {
                let has_link = entry.ifa_flags & libc::IFF_RUNNING.cast_unsigned() != 0;
                let list = if has_link { &mut found } else { &mut unlinked };
                list.push((CStr::from_ptr(entry.ifa_name).to_string_lossy().into_owned(), address));
            }
        }
        libc::freeifaddrs(first);
    }
    found.extend(unlinked);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_route_with_the_lowest_metric_names_the_interface() {
        let routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU\n\
            docker0 000011AC 00000000 0001 0 0 0 0000FFFF 0\n\
            wlan0 00000000 0100A8C0 0003 0 0 600 00000000 0\n\
            eth0 00000000 0100000A 0003 0 0 100 00000000 0\n";
        assert_eq!((default_interface(routes), default_interface("")), (Some("eth0"), None));
    }
}
