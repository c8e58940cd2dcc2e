//! TCP sockets, as far as the standard library lacks something: options, and sends and receives over spans of shared
//! memory.
//!
//! These make system calls directly and not through the C library, whose `recv` and `send` are thread cancellation
//! points. In a process with threads, that costs every call two extra changes of the thread's state, and our threads
//! are never cancelled.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use rustix::net::sockopt;

use crate::congestion_control::{congestion, set_congestion};
use crate::link_local;
use crate::memory::Span;

/// Most spans passed to the kernel in one call (`IOV_MAX` is 1024; a header and a full range list need one more call).
pub const SPANS_MAX: usize = 1024;

/// No address, because the peer of a connection is known.
const NO_ADDRESS: *const libc::c_void = std::ptr::null();

/// Whether a call may block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Returns `WouldBlock` at once.
    No,
    /// Blocks for at most the socket's receive or send time-out.
    Yes,
}

impl Wait {
    pub(crate) const fn flags(self) -> libc::c_int {
        match self {
            Self::No => libc::MSG_DONTWAIT,
            Self::Yes => 0,
        }
    }
}

/// Options for Weft's sockets.
#[derive(Clone, Debug)]
pub struct Options {
    /// The congestion control to require; `None` prefers cubic, if it may be chosen.
    pub congestion: Option<String>,
    /// Send buffer in bytes with a congestion control that paces (bbr): a small one keeps pacing from stalling bulk
    /// transfers.
    pub paced_send_buffer_bytes: usize,
    /// Send buffer in bytes between two ends on one host: data in flight must fit into a CPU's cache. With the kernel's
    /// default of several megabytes, a receiver that falls behind stays behind, because it then copies from memory.
    pub near_send_buffer_bytes: usize,
    /// Idle time before keep-alive probes, and their interval.
    pub keep_alive: Duration,
    /// Unanswered probes after which the peer counts as dead.
    pub keep_alive_probes: u32,
    /// How long sent data may stay unacknowledged, or a full receiver may read nothing, before the connection ends;
    /// `None` means as long as for unanswered probes.
    pub unacknowledged_max: Option<Duration>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            congestion: None,
            paced_send_buffer_bytes: 128 << 10,
            near_send_buffer_bytes: 512 << 10,
            keep_alive: Duration::from_secs(1),
            keep_alive_probes: 3,
            unacknowledged_max: None,
        }
    }
}

/// Applies `options`. A congestion control is required if named, and otherwise only preferred.
///
/// # Errors
/// The kernel's error for the option that failed; `NotFound` or `PermissionDenied` for a required congestion control.
pub fn configure(socket: &TcpStream, options: &Options) -> io::Result<()> {
    sockopt::set_tcp_nodelay(socket, true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, options.keep_alive)?;
    sockopt::set_tcp_keepintvl(socket, options.keep_alive)?;
    sockopt::set_tcp_keepcnt(socket, options.keep_alive_probes)?;
    // Treat unacknowledged data like unanswered probes, because keep-alive does not run while a send is outstanding.
    let probes = options.keep_alive * (options.keep_alive_probes + 1);
    let silent = options.unacknowledged_max.unwrap_or(probes);
    sockopt::set_tcp_user_timeout(socket, u32::try_from(silent.as_millis()).unwrap_or(u32::MAX))?;
    set_congestion(socket, options.congestion.as_deref())?;
    if congestion(socket)?.starts_with("bbr") {
        sockopt::set_socket_send_buffer_size(socket, options.paced_send_buffer_bytes)?;
    } else if socket.local_addr()?.ip() == socket.peer_addr()?.ip() {
        sockopt::set_socket_send_buffer_size(socket, options.near_send_buffer_bytes)?;
    }
    Ok(())
}

/// Connects within `timeout`, with all options set before the first byte.
pub fn connect(address: SocketAddr, options: &Options, timeout: Duration) -> io::Result<TcpStream> {
    let stream = refuse_itself(match address {
        SocketAddr::V6(address) if link_local::lacks_interface(&address) => link_local::connect(address, timeout)?,
        _ => TcpStream::connect_timeout(&address, timeout)?,
    })?;
    configure(&stream, options)?;
    Ok(stream)
}

/// Rejects a socket that is connected to itself. This happens if there is no listener on a port of this machine and the
/// kernel picks that same port for the caller. Closing the socket by reset leaves the port free for a server that
/// restarts.
fn refuse_itself(stream: TcpStream) -> io::Result<TcpStream> {
    if stream.local_addr()? != stream.peer_addr()? {
        return Ok(stream);
    }
    sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
    Err(io::ErrorKind::ConnectionRefused.into())
}

/// Listens on the first free port of `ports`. The socket that found the port is the one that listens, so no other
/// process can take the port in between.
///
/// # Errors
/// `AddrInUse` if every port is taken; any other error of binding at once.
pub fn listen(host: std::net::IpAddr, ports: std::ops::RangeInclusive<u16>) -> io::Result<TcpListener> {
    let mut last = io::Error::from(io::ErrorKind::AddrInUse);
    for port in ports {
        match TcpListener::bind((host, port)) {
            Ok(listener) => {
                listener.set_nonblocking(true)?;
                return Ok(listener);
            }
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => last = error,
            Err(error) => return Err(error),
        }
    }
    Err(last)
}

/// Ends a connection, or stops listening, also if a forked child still has a copy of the socket.
pub fn end<Fd: AsFd>(socket: Fd) {
    // The peer may have ended it before.
    let _ = rustix::net::shutdown(socket, rustix::net::Shutdown::Both);
}

/// Bounds how long a blocking receive or send may last before it returns `WouldBlock`.
pub fn set_waits<Fd: AsFd>(socket: Fd, wait: Duration) -> io::Result<()> {
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, Some(wait))?;
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(wait))?;
    Ok(())
}

/// Whether the last data was processed on the CPU on which this thread runs; over loopback, that is the sender's CPU.
/// `true` if the kernel does not say.
pub fn shares_cpu<Fd: AsFd>(socket: Fd) -> bool {
    sockopt::socket_incoming_cpu(socket).map_or(true, |cpu| cpu as usize == rustix::thread::sched_getcpu())
}

/// What a connection has sent, as the kernel counts it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SendProgress {
    /// Bytes that the peer acknowledged.
    pub acknowledged: u64,
    /// For how long there were bytes on the way, without the time in which the peer had no space for more.
    pub busy: Duration,
    /// The fastest round trip.
    pub rtt_min: Duration,
    /// Whether bytes are on the way now.
    pub is_busy: bool,
}

/// Reads the kernel's counts of what was sent. `None` if it does not keep them.
pub fn send_progress<Fd: AsFd>(socket: Fd) -> Option<SendProgress> {
    // The C library's structure ends before these fields. The kernel only ever appends to its own, `tcp_info` in
    // linux/tcp.h.
    const UNACKNOWLEDGED: usize = 24;
    const BYTES_ACKNOWLEDGED: usize = 120;
    const RTT_MIN_US: usize = 148;
    const BUSY_US: usize = 168;
    const NO_ROOM_US: usize = 176;
    let mut info = [0u8; NO_ROOM_US + 8];
    let mut length = libc::socklen_t::try_from(info.len()).expect("it is small");
    // SAFETY: the kernel writes at most `length` bytes, the size of `info`.
    let result = unsafe {
        libc::getsockopt(
            socket.as_fd().as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    if result != 0 || (length as usize) < info.len() {
        return None;
    }
    let long = |at: usize| u64::from_ne_bytes(info[at..at + 8].try_into().expect("eight bytes"));
    let short = |at: usize| u32::from_ne_bytes(info[at..at + 4].try_into().expect("four bytes"));
    Some(SendProgress {
        acknowledged: long(BYTES_ACKNOWLEDGED),
        busy: Duration::from_micros(long(BUSY_US).saturating_sub(long(NO_ROOM_US))),
        rtt_min: Duration::from_micros(short(RTT_MIN_US).into()),
        is_busy: short(UNACKNOWLEDGED) > 0,
    })
}

/// Whether both ends of a connection have the same address, or one that never leaves the machine.
pub fn is_local(socket: &TcpStream) -> bool {
    match (socket.local_addr(), socket.peer_addr()) {
        (Ok(local), Ok(peer)) => local.ip() == peer.ip() || peer.ip().to_canonical().is_loopback(),
        _ => false,
    }
}

/// The number of bytes ready to be received.
pub fn readable_bytes<Fd: AsFd>(socket: Fd) -> io::Result<usize> {
    Ok(usize::try_from(rustix::io::ioctl_fionread(socket)?).unwrap_or(usize::MAX))
}

/// Receives into `spans`, in order. Zero means that the peer closed (or that the spans are empty).
pub fn receive<Fd: AsFd>(socket: Fd, spans: &[Span], wait: Wait) -> io::Result<usize> {
    let fd = socket.as_fd().as_raw_fd();
    if let [span] = spans {
        // SAFETY: a span is mapped and writable for its length by its constructor's contract.
        let got = unsafe {
            libc::syscall(libc::SYS_recvfrom, fd, span.base(), span.len(), wait.flags(), NO_ADDRESS, NO_ADDRESS)
        };
        return check(got);
    }
    let mut message = message(spans);
    // SAFETY: the message names `spans`, which live across the call and are mapped and writable.
    let got = unsafe { libc::syscall(libc::SYS_recvmsg, fd, &raw mut message, wait.flags()) };
    check(got)
}

/// Sends `spans`, in order; may send fewer bytes than they hold.
pub fn send<Fd: AsFd>(socket: Fd, spans: &[Span], wait: Wait) -> io::Result<usize> {
    let (fd, flags) = (socket.as_fd().as_raw_fd(), wait.flags() | libc::MSG_NOSIGNAL);
    if let [span] = spans {
        // SAFETY: a span is mapped and readable for its length by its constructor's contract.
        let sent = unsafe { libc::syscall(libc::SYS_sendto, fd, span.base(), span.len(), flags, NO_ADDRESS, 0) };
        return check(sent);
    }
    let message = message(spans);
    // SAFETY: the message names `spans`, which live across the call and are mapped and readable.
    let sent = unsafe { libc::syscall(libc::SYS_sendmsg, fd, &raw const message, flags) };
    check(sent)
}

fn check(result: libc::c_long) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}

/// A message with the first [`SPANS_MAX`] of these spans, which must live as long as it is used.
pub(crate) fn message(spans: &[Span]) -> libc::msghdr {
    // SAFETY: an all-zero msghdr is the documented empty message.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    // A span has the layout of an I/O vector, and the kernel only reads the list.
    message.msg_iov = spans.as_ptr().cast_mut().cast();
    message.msg_iovlen = spans.len().min(SPANS_MAX);
    message
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;
    use crate::cpu::{Cpus, pin_to};

    #[test]
    fn self_connection_is_refused() {
        let socket =
            rustix::net::socket(rustix::net::AddressFamily::INET, rustix::net::SocketType::STREAM, None).unwrap();
        rustix::net::bind(&socket, &SocketAddr::from(([127, 0, 0, 1], 0))).expect("bind");
        let stream = TcpStream::from(socket);
        let own = stream.local_addr().expect("address");
        rustix::net::connect(&stream, &own).expect("TCP connects a socket to itself");
        assert_eq!(refuse_itself(stream).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        TcpListener::bind(own).expect("the port is free at once");
    }

    #[test]
    fn loopback_send_buffer_fits_the_cache() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("listen");
        let options = Options::default();
        let stream = connect(listener.local_addr().unwrap(), &options, Duration::from_secs(5)).expect("connect");
        let paced = congestion(&stream).expect("congestion").starts_with("bbr");
        let bound = if paced { options.paced_send_buffer_bytes } else { options.near_send_buffer_bytes };
        // The kernel doubles the value to cover its own overhead, and caps it at `wmem_max`.
        let taken = sockopt::socket_send_buffer_size(&stream).expect("buffer");
        assert!(taken <= 2 * bound, "{taken} bytes where {bound} are allowed");
    }

    #[test]
    fn shares_cpu_detects_the_sender() {
        let allowed = Cpus::allowed().expect("affinity");
        let mut cpus = (0..1024).filter(|&cpu| allowed.has(cpu));
        let (Some(here), Some(there)) = (cpus.next(), cpus.next()) else {
            eprintln!("skipped: it takes two CPUs, and this process may use one");
            return;
        };
        let listener = TcpListener::bind("127.0.0.1:0").expect("listen");
        let mut sender = TcpStream::connect(listener.local_addr().expect("address")).expect("connect");
        let (mut receiver, _) = listener.accept().expect("accept");
        set_waits(&receiver, Duration::from_secs(5)).expect("bounds");
        for (from, shared) in [(here, true), (there, false), (here, true)] {
            pin_to(from).expect("pin");
            sender.write_all(b"x").expect("send");
            pin_to(here).expect("pin");
            receiver.read_exact(&mut [0]).expect("receive");
            assert_eq!(shares_cpu(&receiver), shared, "sent from CPU {from}, received on CPU {here}");
        }
        allowed.confine().expect("unpin");
    }
}
