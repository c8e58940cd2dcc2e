//! A connection that carries bytes in both directions after its handshake, instead of requests and their replies.
//!
//! The pagers of a shared range need that: on a second connection, a recall could overtake the grant before it.

use std::io;
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex, OnceLock};

use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_sys::readiness::Waker;
use weft_sys::socket::Wait;

use crate::connections::base_stream::BaseStream;
use crate::{Encryption, Identity, Keyring};

/// Most connections that wait to be taken: two from each member of a range. The dialer of a further one tries again.
const ACCEPTED_MAX: usize = 128;

/// The TCP part of a [`Duplex`](weft_page_io::duplex::Duplex), with the same methods.
pub(crate) struct DuplexStream {
    stream: BaseStream,
    peer: String,
    encryption: Arc<Encryption>,
    keyring: Arc<Keyring>,
    /// The serial number of the secret that the peer has proved.
    proved: u64,
}

impl DuplexStream {
    pub fn new(stream: BaseStream, peer: String, identity: &Identity, proved: u64) -> Self {
        Self {
            stream,
            peer,
            encryption: Arc::clone(&identity.encryption),
            keyring: Arc::clone(&identity.keyring),
            proved,
        }
    }

    /// The name in the peer's hello.
    pub fn peer(&self) -> &str {
        &self.peer
    }

    fn check_protection(&self) -> io::Result<()> {
        if self.keyring.is_retired(self.proved) || !self.stream.is_encrypted() && self.encryption.is_required() {
            return Err(io::Error::other("the cluster has turned encryption on, or rotated its secret"));
        }
        Ok(())
    }

    pub fn send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check_protection()?;
        if bytes.is_empty() {
            return self.stream.flush(Wait::No).map(|()| 0);
        }
        self.stream.send(&[Span::of_const(bytes)], Wait::No)
    }

    pub fn receive(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.check_protection()?;
        let count = self.stream.receive(&[Span::of(into)], Wait::No)?;
        if count == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(count) }
    }

    pub fn is_unflushed(&self) -> bool {
        self.stream.is_unflushed()
    }

    pub fn is_drained(&self) -> bool {
        self.stream.is_drained()
    }
}

impl AsFd for DuplexStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl Drop for DuplexStream {
    /// Closing is not enough, because a forked child may have a copy of the socket.
    fn drop(&mut self) {
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

/// Where a server leaves such connections. It offers them only once this is open.
#[derive(Default)]
pub struct DuplexQueue {
    waker: OnceLock<Arc<Waker>>,
    accepted: Mutex<Vec<DuplexStream>>,
}

impl DuplexQueue {
    pub(crate) fn open(&self, waker: Arc<Waker>) {
        let _ = self.waker.set(waker);
    }

    pub(crate) fn is_open(&self) -> bool {
        self.waker.get().is_some()
    }

    pub(crate) fn put(&self, stream: DuplexStream) {
        let mut accepted = self.accepted.lock_unpoisoned();
        if accepted.len() < ACCEPTED_MAX {
            accepted.push(stream);
        }
        self.waker.get().into_iter().for_each(|waker| waker.wake());
    }

    pub(crate) fn take(&self) -> Vec<DuplexStream> {
        std::mem::take(&mut self.accepted.lock_unpoisoned())
    }
}
