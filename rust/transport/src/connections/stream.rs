//! A connection that is plain, under TLS, or compressed above either. Everything above sees only bytes.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Instant;

use weft_sys::memory::Span;
use weft_sys::socket::{self, Wait};

use crate::TransportError;
use crate::connections::compression::{CompressedStream, LinkWatch};
use crate::connections::tls::verify::covers;
use crate::connections::tls::{CertificateFault, Tls, TlsFault, TlsStream};

/// A connection. The choice costs one comparison per system call, and plain bytes are passed on unchanged.
pub(crate) enum Stream {
    /// Without TLS.
    Plain(TcpStream),
    /// Under TLS.
    Tls(Box<TlsStream>),
    /// Compressed in at least one direction.
    Compressed(Box<CompressedStream>),
    /// The connection was handed on.
    Gone,
}

impl Stream {
    /// The client's end of a new connection.
    ///
    /// # Errors
    /// As [`TlsStream::connect`].
    pub fn connect(
        socket: TcpStream,
        tls: Option<&Tls>,
        label: &str,
        deadline: Instant,
    ) -> Result<Self, TransportError> {
        Ok(match tls {
            None => Self::Plain(socket),
            Some(tls) => Self::Tls(Box::new(TlsStream::connect(socket, tls, label, deadline)?)),
        })
    }

    /// The server's end of a connection that was just accepted.
    ///
    /// # Errors
    /// As [`TlsStream::accept`].
    pub fn accept(socket: TcpStream, tls: Option<&Tls>) -> io::Result<Self> {
        Ok(match tls {
            None => Self::Plain(socket),
            Some(tls) => Self::Tls(Box::new(TlsStream::accept(socket, tls)?)),
        })
    }

    /// Receives into `spans`, in order. Zero means that the peer closed.
    ///
    /// # Errors
    /// As [`socket::receive`]; under TLS as [`TlsStream::receive`].
    #[inline]
    pub fn receive(&mut self, spans: &[Span], wait: Wait) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket::receive(&*socket, spans, wait),
            Self::Tls(tls) => tls.receive(spans, wait),
            Self::Compressed(compressed) => compressed.receive(spans, wait),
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
            Self::Plain(socket) => socket::send(&*socket, spans, wait),
            Self::Tls(tls) => tls.send(spans, wait),
            Self::Compressed(compressed) => compressed.send(spans, wait),
            Self::Gone => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    /// Whether accepted bytes still wait for room in the kernel. Never true for a plain connection.
    #[inline]
    pub fn is_unflushed(&self) -> bool {
        match self {
            Self::Plain(_) | Self::Gone => false,
            Self::Tls(tls) => tls.is_unflushed(),
            Self::Compressed(compressed) => compressed.is_unflushed(),
        }
    }

    /// Gives them to the kernel.
    ///
    /// # Errors
    /// As [`TlsStream::flush`].
    pub fn flush(&mut self, wait: Wait) -> io::Result<()> {
        match self {
            Self::Tls(tls) => tls.flush(wait),
            Self::Compressed(compressed) => compressed.flush(wait),
            Self::Plain(_) | Self::Gone => Ok(()),
        }
    }

    /// The socket, if what arrives is plain, so that it may be counted and received without this type.
    pub fn plain(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(socket) => Some(socket),
            Self::Compressed(compressed) if !compressed.receives_records() => compressed.inner.plain(),
            Self::Tls(_) | Self::Compressed(_) | Self::Gone => None,
        }
    }

    /// Whether the peer is on this machine.
    pub fn is_local(&self) -> bool {
        self.socket().is_ok_and(socket::is_local)
    }

    /// Sends compressed records, after `plain_bytes` that are sent as they are. Everything given before must have been
    /// sent.
    pub fn send_records(&mut self, plain_bytes: usize, watch: LinkWatch) {
        self.compressed().send_records(plain_bytes, watch);
    }

    /// Ends the records that are sent, if they do not save time; returns the watch that may begin them again. Everything
    /// given before must have been sent.
    pub fn end_records(&mut self) -> Option<LinkWatch> {
        match self {
            Self::Compressed(compressed) => compressed.end_records(),
            _ => None,
        }
    }

    /// Expects records from now on, of which `arrived` were received already. Returns `false` if it already does.
    pub fn receive_records(&mut self, arrived: &[u8]) -> bool {
        self.compressed().receive_records(arrived)
    }

    fn compressed(&mut self) -> &mut CompressedStream {
        if !matches!(self, Self::Compressed(_)) {
            let inner = std::mem::replace(self, Self::Gone);
            *self = Self::Compressed(Box::new(CompressedStream::new(inner)));
        }
        match self {
            Self::Compressed(compressed) => compressed,
            _ => unreachable!("it was made just now"),
        }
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
            Self::Compressed(compressed) => return compressed.inner.shutdown(how),
            Self::Plain(_) | Self::Gone => {}
        }
        self.socket()?.shutdown(how)
    }

    /// Checks that the peer may use `name`. On a plain connection any peer may, because the secret is the only proof.
    ///
    /// # Errors
    /// The peer's certificate is for another name.
    pub fn check_name(&self, name: &str) -> Result<(), TlsFault> {
        match self {
            Self::Tls(tls) if !covers(tls.peer_names(), name) => {
                Err(TlsFault::TheirCertificate(CertificateFault::WrongName {
                    claimed: name.to_owned(),
                    held: tls.peer_names().to_vec(),
                }))
            }
            _ => Ok(()),
        }
    }

    /// Turns a connection into a plain one after its peer began without TLS; returns what the peer has sent.
    pub fn become_plain(&mut self) -> Vec<u8> {
        match std::mem::replace(self, Self::Gone) {
            Self::Tls(tls) => {
                let (socket, said) = tls.into_plain();
                *self = Self::Plain(socket);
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
            Self::Plain(socket) => Ok(socket),
            Self::Tls(tls) => Ok(tls.socket()),
            Self::Compressed(compressed) => compressed.inner.socket(),
            Self::Gone => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Plain(_) => "Plain",
            Self::Tls(_) => "Tls",
            Self::Compressed(_) => "Compressed",
            Self::Gone => "Gone",
        })
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Plain(socket) => socket.as_fd(),
            Self::Tls(tls) => tls.socket().as_fd(),
            Self::Compressed(compressed) => compressed.inner.as_fd(),
            Self::Gone => unreachable!("what was handed on is not asked"),
        }
    }
}
