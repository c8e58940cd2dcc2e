//! The TLS handshake, which rustls performs on our buffers.

use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{DnsName, ServerName};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, InsufficientSizeError, UnbufferedStatus};
use rustls::{CommonState, Error};

use super::Tls;
use super::records::{CONTENT_BYTES_MAX, KeySchedule, Records, record_length};
use super::verify::names;
use crate::connections::record_buffers::Output;

enum Side {
    Client(Box<UnbufferedClientConnection>),
    Server(Box<UnbufferedServerConnection>),
}

/// The result of one step of rustls's state machine.
enum Step {
    /// There is more to do with the records offered so far.
    Again,
    /// It needs more bytes from the peer.
    Blocked,
    Complete,
}

/// A handshake in progress.
pub(super) struct Handshake {
    side: Side,
    /// The length of the records that were offered to rustls and that it has not released. It gets one more record at a
    /// time, so that it consumes none of those that follow the handshake.
    offered: usize,
}

impl Handshake {
    pub fn client(tls: &Tls) -> Result<Self, Error> {
        // This name is not checked: the server names itself in its hello.
        let name = ServerName::DnsName(DnsName::try_from("weft").expect("a name"));
        Ok(Self { side: Side::Client(Box::new(UnbufferedClientConnection::new(tls.client(), name)?)), offered: 0 })
    }

    pub fn server(tls: &Tls) -> Result<Self, Error> {
        Ok(Self { side: Side::Server(Box::new(UnbufferedServerConnection::new(tls.server())?)), offered: 0 })
    }

    /// Processes `input` from `start` on, moves `start` past what is no longer needed, and appends the replies to `output`.
    /// Returns whether the handshake is complete.
    ///
    /// # Errors
    /// rustls's. `output` then ends with an alert for the peer.
    pub fn advance(&mut self, input: &mut [u8], start: &mut usize, output: &mut Output) -> Result<bool, Error> {
        loop {
            match self.step(input, start, output) {
                Ok(Step::Again) => {}
                Ok(Step::Blocked) => match input.get(*start + self.offered..).and_then(record_length) {
                    Some(length) => self.offered += length,
                    None => return Ok(false),
                },
                Ok(Step::Complete) => return Ok(true),
                Err(error) => {
                    // One more step writes the alert. Later ones would only concern the consequences.
                    let _ = self.step(input, start, output);
                    return Err(error);
                }
            }
        }
    }

    /// The names in the peer's certificate.
    pub fn peer_names(&self) -> Vec<String> {
        let common: &CommonState = match &self.side {
            Side::Client(client) => client,
            Side::Server(server) => server,
        };
        common.peer_certificates().and_then(<[_]>::first).and_then(|leaf| names(leaf).ok()).unwrap_or_default()
    }

    /// Hands the keys over to the record layer.
    ///
    /// # Errors
    /// The handshake is not complete.
    pub fn finish(self) -> Result<Records, Error> {
        // "Dangerous", because the caller must then count records and update keys in time. `Records` does.
        match self.side {
            Side::Client(client) => {
                let (secrets, schedule) = client.dangerous_into_kernel_connection()?;
                Records::new(secrets, KeySchedule::Client(schedule))
            }
            Side::Server(server) => {
                let (secrets, schedule) = server.dangerous_into_kernel_connection()?;
                Records::new(secrets, KeySchedule::Server(schedule))
            }
        }
    }

    fn step(&mut self, input: &mut [u8], start: &mut usize, output: &mut Output) -> Result<Step, Error> {
        let end = input.len().min(*start + self.offered);
        let incoming = &mut input[*start..end];
        let (released, step) = match &mut self.side {
            Side::Client(client) => carry_out(client.process_tls_records(incoming), output),
            Side::Server(server) => carry_out(server.process_tls_records(incoming), output),
        };
        *start += released;
        self.offered -= released;
        step
    }
}

/// Does what the state machine asks for. Also returns how many received bytes it has released.
fn carry_out<Data>(status: UnbufferedStatus<'_, '_, Data>, output: &mut Output) -> (usize, Result<Step, Error>) {
    let step = status.state.and_then(|state| match state {
        ConnectionState::EncodeTlsData(mut encode) => {
            output.append(CONTENT_BYTES_MAX, |space| match encode.encode(space) {
                Ok(written) => Ok(written),
                Err(EncodeError::InsufficientSize(InsufficientSizeError { required_size })) => Err(required_size),
                Err(EncodeError::AlreadyEncoded) => Ok(0),
            });
            Ok(Step::Again)
        }
        ConnectionState::TransmitTlsData(transmit) => {
            // The output buffer sends it before anything else.
            transmit.done();
            Ok(Step::Again)
        }
        ConnectionState::BlockedHandshake => Ok(Step::Blocked),
        ConnectionState::WriteTraffic(_) => Ok(Step::Complete),
        _ => Err(Error::HandshakeNotComplete),
    });
    (status.discard, step)
}
