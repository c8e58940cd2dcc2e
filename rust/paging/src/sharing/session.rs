//! Delivers the frames between a member and its manager once and in order, over any number of connections.
//!
//! A frame may carry the only copy of a page, so its sender keeps it until it is acknowledged.

use std::collections::VecDeque;

use super::encoding::Malformed;
use super::frames::{Body, Packet};

/// Every packet acknowledges frames. After this many without one, a packet is sent only for that.
const UNACKNOWLEDGED_MAX: u64 = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Disconnected,
    /// The peer has not said yet what it has received.
    Connected,
    /// This many frames of the session were sent.
    Resumed(u64),
}

/// One end of a session.
#[derive(Default)]
pub struct Session {
    state: State,
    /// Sent before all frames.
    urgent: Option<Body>,
    /// The frames after the first `acknowledged`. The transactions in progress bound them.
    frames: VecDeque<Body>,
    acknowledged: u64,
    /// How many frames were received, and how many of them the peer was told of.
    received: u64,
    announced: u64,
}

impl Session {
    pub fn is_connected(&self) -> bool {
        self.state != State::Disconnected
    }

    /// Begins a new connection with this packet.
    pub fn connect(&mut self, first: Body) {
        (self.state, self.urgent) = (State::Connected, Some(first));
    }

    pub fn disconnect(&mut self) {
        (self.state, self.urgent) = (State::Disconnected, None);
    }

    pub fn send(&mut self, frame: Body) {
        self.frames.push_back(frame);
    }

    /// Accounts for a packet that has arrived.
    pub fn receive(&mut self, packet: &Packet) -> Result<(), Malformed> {
        let count = packet.received.checked_sub(self.acknowledged).ok_or(Malformed)?;
        match (self.state, &packet.body) {
            (State::Connected, Body::Greeting { .. }) if count <= self.frames.len() as u64 => {
                self.state = State::Resumed(packet.received);
            }
            (State::Resumed(sent), Body::Up { .. } | Body::Down { .. }) if packet.received <= sent => {
                self.received += 1
            }
            (State::Resumed(sent), Body::Acknowledgement) if packet.received <= sent => {}
            _ => return Err(Malformed),
        }
        self.frames.drain(..count as usize);
        self.acknowledged = packet.received;
        Ok(())
    }

    /// The next packet for the connection.
    pub fn next_packet(&mut self) -> Option<Packet> {
        let body = self.urgent.take().or_else(|| self.next_frame())?;
        self.announced = self.received;
        Some(Packet { received: self.received, body })
    }

    fn next_frame(&mut self) -> Option<Body> {
        let State::Resumed(sent) = &mut self.state else { return None };
        let frame = self.frames.get((*sent - self.acknowledged) as usize).cloned();
        *sent += u64::from(frame.is_some());
        frame.or_else(|| (self.received - self.announced >= UNACKNOWLEDGED_MAX).then_some(Body::Acknowledgement))
    }
}
