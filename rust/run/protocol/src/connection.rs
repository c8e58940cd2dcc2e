//! Messages with descriptors, over a UNIX socket. Nothing here calls the C library, so nothing is a cancellation point.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::retry_on_intr;
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

const MESSAGE_BYTES_MAX: usize = 256;
const FILES_MAX: usize = 5;

/// One end. An eviction thread's blocks for as long as the pager exists, which may be stopped; the pager's never
/// blocks.
#[derive(Debug)]
pub struct Connection(pub OwnedFd);

impl Connection {
    /// Connects to the pager's abstract socket, or from another network namespace to the one with this `path`.
    ///
    /// # Errors
    /// The pager has exited or cannot be reached, or there is no free descriptor.
    pub fn connect(name: &str, path: Option<&str>) -> io::Result<Self> {
        let socket = net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        let address = SocketAddrUnix::new_abstract_name(name.as_bytes())?;
        let connect = |address| retry_on_intr(|| net::connect(&socket, &address));
        connect(address).or_else(|error| connect(SocketAddrUnix::new(path.ok_or(error)?)?).or(Err(error)))?;
        Ok(Self(socket))
    }

    /// Sends a message.
    ///
    /// # Errors
    /// The socket's.
    pub fn send(&self, message: impl Serialize, files: &[BorrowedFd<'_>]) -> io::Result<()> {
        let mut bytes = [0; MESSAGE_BYTES_MAX];
        let record = [IoSlice::new(postcard::to_slice(&message, &mut bytes).expect("every message fits"))];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FILES_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        assert!(files.is_empty() || control.push(SendAncillaryMessage::ScmRights(files)), "the descriptors fit");
        retry_on_intr(|| net::sendmsg(&self.0, &record, &mut control, SendFlags::NOSIGNAL))?;
        Ok(())
    }

    /// Receives a message, with as many of its descriptors as this process may open.
    ///
    /// # Errors
    /// `UnexpectedEof` if the other side has closed, `InvalidData` for another protocol, or the socket's.
    pub fn receive<T: DeserializeOwned>(&self) -> io::Result<(T, Vec<OwnedFd>)> {
        let mut bytes = [0; MESSAGE_BYTES_MAX];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FILES_MAX))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let receive =
            || net::recvmsg(&self.0, &mut [IoSliceMut::new(&mut bytes)], &mut control, RecvFlags::CMSG_CLOEXEC);
        let len @ 1.. = retry_on_intr(receive)?.bytes else { return Err(io::ErrorKind::UnexpectedEof.into()) };
        let files = match control.drain().next() {
            Some(RecvAncillaryMessage::ScmRights(files)) => files.collect(),
            _ => Vec::new(),
        };
        Ok((postcard::from_bytes(&bytes[..len]).map_err(|_| io::ErrorKind::InvalidData)?, files))
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
