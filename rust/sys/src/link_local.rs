//! Connects to IPv6 link-local addresses, which are all that two machines on a cable without a router have.
//!
//! Such an address needs an interface. Its owner cannot announce one, because the interface is that of the caller. So
//! each interface with a link-local address is tried.

use std::io;
use std::net::{Ipv6Addr, SocketAddrV6, TcpStream};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// The interface of the last connection, which is tried first.
static LAST: AtomicU32 = AtomicU32::new(0);

/// Whether this is a link-local address without an interface.
pub(crate) fn lacks_interface(address: &SocketAddrV6) -> bool {
    address.scope_id() == 0 && is_link_local(*address.ip())
}

/// Connects through the first interface on which the peer answers. The interfaces share `timeout`.
pub(crate) fn connect(mut address: SocketAddrV6, timeout: Duration) -> io::Result<TcpStream> {
    let deadline = Instant::now() + timeout;
    let table = std::fs::read_to_string("/proc/net/if_inet6")?;
    let candidates = interfaces(&table, *address.ip(), LAST.load(Ordering::Relaxed));
    let mut failure = io::Error::from(io::ErrorKind::NetworkUnreachable);
    for (&interface, left) in candidates.iter().zip((1..=u32::try_from(candidates.len()).unwrap_or(u32::MAX)).rev()) {
        let share = deadline.saturating_duration_since(Instant::now()) / left;
        address.set_scope_id(interface);
        match TcpStream::connect_timeout(&address.into(), share.max(Duration::from_millis(1))) {
            Ok(stream) => {
                LAST.store(interface, Ordering::Relaxed);
                return Ok(stream);
            }
            // The machine is on this link, and its port is closed.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return Err(error),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// The interfaces to try, from the lines of `/proc/net/if_inet6`: the one that has `peer` itself, `last`, then the rest.
fn interfaces(table: &str, peer: Ipv6Addr, last: u32) -> Vec<u32> {
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let own = Ipv6Addr::from(u128::from_str_radix(fields.next()?, 16).ok()?);
        let index = u32::from_str_radix(fields.next()?, 16).ok()?;
        is_link_local(own).then_some((own != peer, index != last, index))
    };
    let mut found: Vec<_> = table.lines().filter_map(parse).collect();
    found.sort_unstable();
    found.dedup();
    found.into_iter().map(|(_, _, index)| index).collect()
}

fn is_link_local(address: Ipv6Addr) -> bool {
    address.segments()[0] & 0xffc0 == 0xfe80
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_interface_is_tried_first_then_the_last_used() {
        let table = "00000000000000000000000000000001 01 80 10 80 lo\n\
                     fe800000000000000000000000000002 02 40 20 80 wlan0\n\
                     fe800000000000000000000000000003 03 40 20 80 eth0\n\
                     fe80000000000000000000000000000a 0a 40 20 80 eth1\n";
        assert_eq!(interfaces(table, "fe80::a".parse().unwrap(), 3), [10, 3, 2]);
        assert_eq!(interfaces(table, "fe80::99".parse().unwrap(), 0), [2, 3, 10]);
    }
}
