//! Packets as bytes: a little-endian length of four bytes, then the packet in the format of `postcard`. The order of the
//! fields and variants in `frames.rs` is therefore part of the protocol.

use super::frames::Packet;

/// The size of the length that precedes each packet.
pub const LENGTH_BYTES: usize = size_of::<u32>();

/// A peer has sent something that this protocol does not allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

impl Packet {
    /// Appends its length and its bytes.
    ///
    /// # Panics
    /// If it has 4 GiB, which takes a report of hundreds of millions of separate runs.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; LENGTH_BYTES]);
        postcard::to_extend(self, &mut *out).expect("a vector takes any packet");
        let length = u32::try_from(out.len() - start - LENGTH_BYTES).expect("a packet is smaller than 4 GiB");
        out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    }

    /// Takes the first packet from `input`, if all of it has arrived.
    ///
    /// # Errors
    /// The bytes are not a packet.
    pub fn decode(input: &mut &[u8]) -> Result<Option<Self>, Malformed> {
        let Some((length, rest)) = input.split_first_chunk() else { return Ok(None) };
        let Some((bytes, rest)) = rest.split_at_checked(u32::from_le_bytes(*length) as usize) else { return Ok(None) };
        *input = rest;
        postcard::from_bytes_exact(bytes).map(Some).map_err(|_| Malformed)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::sharing::{Body, Bytes, Content, Peer, Report, Roster, ToManager, ToMember};

    #[test]
    fn packet_has_the_documented_bytes() {
        let packet = Packet { received: 2, body: Body::Up { frame: ToManager::Seen { serial: 7 } } };
        let mut bytes = Vec::new();
        packet.encode(&mut bytes);
        assert_eq!(bytes, [4, 0, 0, 0, 2, 3, 3, 7]);
        assert_eq!(Packet::decode(&mut &bytes[..7]), Ok(None));
        assert_eq!(Packet::decode(&mut &bytes[..]), Ok(Some(packet)));
    }

    proptest! {
        #[test]
        fn bytes_are_refused_or_are_exactly_one_packet(body in prop::collection::vec(0..5_u8, 0..40)) {
            let bytes = [&(body.len() as u32).to_le_bytes()[..], &body].concat();
            if let Ok(packet) = Packet::decode(&mut &bytes[..]) {
                let mut again = Vec::new();
                packet.expect("all of it has arrived").encode(&mut again);
                prop_assert_eq!(again, bytes);
            }
        }
    }

    #[test]
    fn fuzz_packets() {
        let peer = Peer { serial: 1, node: 2, incarnation: 3, address: "10.0.0.1:80".parse().unwrap() };
        let roster = Roster { newest: 1, members: vec![peer] };
        let report = Report { held: vec![0..1, 5..9], missing: vec![1..2, 3..4] };
        let content = Content::Written { bytes: Bytes::from(&[1, 2, 3][..]) };
        let bodies = [
            Body::Up { frame: ToManager::Hello { roster: roster.clone(), report: Some(report) } },
            Body::Down { frame: ToMember::Welcome { roster, touched: vec![0..1, 5..9] } },
            Body::Down { frame: ToMember::Inherit { pages: 0..1, content } },
        ];
        let valid = bodies.map(|body| {
            let mut bytes = Vec::new();
            Packet { received: 2, body }.encode(&mut bytes);
            bytes.split_off(LENGTH_BYTES)
        });
        weft_fuzz::fuzz(&valid, |body| {
            let bytes = [&(body.len() as u32).to_le_bytes()[..], body].concat();
            assert_ne!(Packet::decode(&mut &bytes[..]), Ok(None));
        });
    }
}
