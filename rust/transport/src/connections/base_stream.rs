//! A connection that is unencrypted, checksummed or under TLS. Compression is a layer above it.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Instant;

use weft_sys::memory::Span;
use weft_sys::socket::{self, Wait};

use crate::connections::checksummed_stream::ChecksummedStream;
use crate::connections::tls::verify::covers;
use crate::connections::tls::{CertificateFault, Tls, TlsFault, TlsStream};
use crate::{Identity, Keys, TransportError};

/// A connection. The choice costs one comparison per system call, and unencrypted bytes are passed on unchanged.
pub(crate) enum BaseStream {
    /// Without TLS.
    Unencrypted(TcpStream),
    /// Without TLS, in records with a checksum.
    Checksummed(Box<ChecksummedStream>),
    /// Under TLS.
    Tls(Box<TlsStream>),
    /// The connection was handed on.
    Gone,
}

impl BaseStream {
    /// The client's end of a new connection. Certificate files come before derived certificates.
    ///
    /// # Errors
    /// As [`TlsStream::connect`].
    pub fn connect(
        socket: TcpStream,
        identity: &Identity,
        keys: &Keys,
        encrypts: bool,
        label: &str,
        deadline: Instant,
    ) -> Result<Self, TransportError> {
        Ok(Self::Tls(Box::new(match &identity.tls {
            Some(tls) => TlsStream::connect(socket, tls, label, deadline)?,
            None if encrypts => TlsStream::connect_derived(socket, keys, label, deadline)?,
            None => return Ok(Self::Unencrypted(socket)),
        })))
    }

    /// The server's end of a connection that was just accepted.
    ///
    /// # Errors
    /// As [`TlsStream::accept`].
    pub fn accept(socket: TcpStream, tls: Option<&Tls>) -> io::Result<Self> {
        Ok(match tls {
            None => Self::Unencrypted(socket),
            Some(tls) => Self::Tls(Box::new(TlsStream::accept(socket, tls)?)),
        })
    }

    /// Continues an accepted unencrypted connection under TLS, of which `arrived` was received already.
    pub fn accept_encryption(&mut self, keys: &Keys, arrived: &[u8]) {
        *self = Self::Tls(Box::new(TlsStream::accept_derived(self.take_unencrypted(), keys, arrived)));
    }

    /// Continues an unencrypted connection in records with a checksum.
    pub fn add_checksums(&mut self) {
        *self = Self::Checksummed(Box::new(ChecksummedStream::new(self.take_unencrypted())));
    }

    fn take_unencrypted(&mut self) -> TcpStream {
        match std::mem::replace(self, Self::Gone) {
            Self::Unencrypted(socket) => socket,
            other => unreachable!("only a plain connection is converted, not {other:?}"),
        }
    }

    /// Whether it is under TLS.
    pub fn is_encrypted(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// Whether a receive that did not fill its memory has left nothing behind, so that the socket announces what follows.
    pub fn is_drained(&self) -> bool {
        match self {
            Self::Unencrypted(_) | Self::Gone => true,
            Self::Checksummed(checksummed) => checksummed.is_drained(),
            Self::Tls(tls) => tls.is_drained(),
        }
    }

    /// Whether records arrive whose content can be [used in place](Self::receive_in_place).
    pub fn has_records(&self) -> bool {
        matches!(self, Self::Checksummed(_) | Self::Tls(_))
    }

    /// Passes the next verified bytes to `take`, which returns how many it has used. That saves a copy.
    ///
    /// # Errors
    /// As [`receive`](Self::receive); `UnexpectedEof` if the peer closed.
    pub fn receive_in_place<T>(&mut self, take: impl FnOnce(&[u8]) -> (usize, T)) -> io::Result<T> {
        let content = match self {
            Self::Checksummed(checksummed) => checksummed.peek(Wait::No)?,
            Self::Tls(tls) => tls.peek(Wait::No)?,
            Self::Unencrypted(_) | Self::Gone => unreachable!("it has no records"),
        };
        if content.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (used, result) = take(content);
        match self {
            Self::Checksummed(checksummed) => checksummed.consume(used),
            Self::Tls(tls) => tls.consume(used),
            _ => {}
        }
        Ok(result)
    }

    /// Receives into `spans`, in order. Zero means that the peer closed.
    ///
    /// # Errors
    /// As [`socket::receive`]; under TLS as [`TlsStream::receive`].
    #[inline]
    pub fn receive(&mut self, spans: &[Span], wait: Wait) -> io::Result<usize> {
        match self {
            Self::Unencrypted(socket) => socket::receive(&*socket, spans, wait),
            Self::Checksummed(checksummed) => checksummed.receive(spans, wait),
            Self::Tls(tls) => tls.receive(spans, wait),
            Self::Gone => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    /// Sends `spans`, in order; may send fewer bytes than they hold.
    ///
    /// # Errors
    /// As [`socket::send`]; under TLS as [`TlsStream::send`].
    #[inline]
    pub fn send(&mut self, spans: &[Span], wait: Wait) -> io::Result<usize> {
        match self {
            Self::Unencrypted(socket) => socket::send(&*socket, spans, wait),
            Self::Checksummed(checksummed) => checksummed.send(spans, wait),
            Self::Tls(tls) => tls.send(spans, wait),
            Self::Gone => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    /// Whether accepted bytes still wait for space in the kernel. Never true for an unencrypted connection.
    #[inline]
    pub fn is_unflushed(&self) -> bool {
        match self {
            Self::Unencrypted(_) | Self::Gone => false,
            Self::Checksummed(checksummed) => checksummed.is_unflushed(),
            Self::Tls(tls) => tls.is_unflushed(),
        }
    }

    /// Gives them to the kernel.
    ///
    /// # Errors
    /// As [`TlsStream::flush`].
    pub fn flush(&mut self, wait: Wait) -> io::Result<()> {
        match self {
            Self::Checksummed(checksummed) => checksummed.flush(wait),
            Self::Tls(tls) => tls.flush(wait),
            Self::Unencrypted(_) | Self::Gone => Ok(()),
        }
    }

    /// The socket, if what arrives is unencrypted, so that it may be counted and received without this type.
    pub fn unencrypted(&self) -> Option<&TcpStream> {
        match self {
            Self::Unencrypted(socket) => Some(socket),
            Self::Checksummed(_) | Self::Tls(_) | Self::Gone => None,
        }
    }

    /// Whether the peer is on this machine.
    pub fn is_local(&self) -> bool {
        self.socket().is_ok_and(socket::is_local)
    }

    /// Receives raw bytes from the socket and ignores them.
    ///
    /// # Errors
    /// As [`socket::receive`].
    pub fn discard(&self, into: Span) -> io::Result<usize> {
        socket::receive(self.socket()?, &[into], Wait::No)
    }

    /// Closes the connection, in one or both directions.
    ///
    /// # Errors
    /// The socket's.
    pub fn shutdown(&mut self, how: Shutdown) -> io::Result<()> {
        match self {
            Self::Tls(tls) => tls.send_close_alert(),
            Self::Unencrypted(_) | Self::Checksummed(_) | Self::Gone => {}
        }
        self.socket()?.shutdown(how)
    }

    /// Checks that the peer may use `name`. Without certificate files any peer may, because the secret is the only proof.
    ///
    /// # Errors
    /// The peer's certificate is for another name.
    pub fn check_name(&self, name: &str) -> Result<(), TlsFault> {
        let held = if let Self::Tls(tls) = self { tls.peer_names() } else { None };
        let Some(held) = held.filter(|held| !covers(held, name)) else { return Ok(()) };
        Err(TlsFault::TheirCertificate(CertificateFault::WrongName { claimed: name.to_owned(), held: held.to_vec() }))
    }

    /// Turns a connection into an unencrypted one after its peer began without TLS; returns what the peer has sent.
    pub fn become_unencrypted(&mut self) -> Vec<u8> {
        match std::mem::replace(self, Self::Gone) {
            Self::Tls(tls) => {
                let (socket, said) = tls.into_unencrypted();
                *self = Self::Unencrypted(socket);
                said
            }
            other => {
                *self = other;
                Vec::new()
            }
        }
    }

    fn socket(&self) -> io::Result<&TcpStream> {
        match self {
            Self::Unencrypted(socket) => Ok(socket),
            Self::Checksummed(checksummed) => Ok(checksummed.socket()),
            Self::Tls(tls) => Ok(tls.socket()),
            Self::Gone => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

impl std::fmt::Debug for BaseStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Unencrypted(_) => "Plain",
            Self::Checksummed(_) => "Checksummed",
            Self::Tls(_) => "Tls",
            Self::Gone => "Gone",
        })
    }
}

impl AsFd for BaseStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Unencrypted(socket) => socket.as_fd(),
            Self::Checksummed(checksummed) => checksummed.socket().as_fd(),
            Self::Tls(tls) => tls.socket().as_fd(),
            Self::Gone => unreachable!("what was handed on is not asked"),
        }
    }
}
