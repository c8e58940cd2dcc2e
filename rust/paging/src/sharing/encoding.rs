//! Packets as bytes: a length of four bytes, then the fields in order. Numbers are little-endian, a variant begins with its
//! tag, and a list with its length.

use std::net::{Ipv6Addr, SocketAddr};
use std::ops::Range;

use super::frames::{Action, Answer, Body, Content, Found, Packet, Recall, Report, ToManager, ToMember, Want};
use super::{Bytes, Mode, Peer, Roster, Terms};

/// The size of the length that precedes each packet.
pub const LENGTH_BYTES: usize = size_of::<u32>();

/// A peer has sent something that this protocol does not allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

impl Packet {
    /// Appends its length and its bytes.
    ///
    /// # Panics
    /// If it has 4 GiB, which takes a report of 268 million separate runs.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        0_u32.put(out);
        self.put(out);
        let length = u32::try_from(out.len() - start - LENGTH_BYTES).expect("a packet is smaller than 4 GiB");
        out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    }

    /// Takes the first packet from `input`, if all of it has arrived.
    ///
    /// # Errors
    /// The bytes are not a packet.
    pub fn decode(input: &mut &[u8]) -> Result<Option<Self>, Malformed> {
        let mut rest = *input;
        let Some(mut bytes) = u32::get(&mut rest).and_then(|length| rest.split_off(..length as usize)) else {
            return Ok(None);
        };
        *input = rest;
        Self::get(&mut bytes).filter(|_| bytes.is_empty()).map(Some).ok_or(Malformed)
    }
}

trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn get(input: &mut &[u8]) -> Option<Self>;
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn get(input: &mut &[u8]) -> Option<Self> {
                input.split_off(..size_of::<Self>())?.try_into().ok().map(Self::from_le_bytes)
            }
        }
    )*};
}

macro_rules! structs {
    ($($type:ty { $($field:ident),* })*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn get(input: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: Field::get(input)?),* })
            }
        }
    )*};
}

macro_rules! enums {
    ($($type:ty { $($tag:literal => $variant:ident $({ $($field:ident),* })?,)* })*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $({ $($field),* })? => {
                        out.push($tag);
                        $($($field.put(out);)*)?
                    })*
                }
            }

            fn get(input: &mut &[u8]) -> Option<Self> {
                match u8::get(input)? {
                    $($tag => Some(Self::$variant $({ $($field: Field::get(input)?),* })?),)*
                    _ => None,
                }
            }
        }
    )*};
}

numbers!(u8, u16, u32, u64, u128);

structs! {
    Packet { received, body }
    Terms { mode, page_bytes, pages }
    Roster { newest, members }
    Peer { serial, node, incarnation, address }
    Report { held, missing }
    Recall { pages, action, wants_bytes }
    Range<u64> { start, end }
}

enums! {
    Body {
        0 => Greeting { serial, terms, has_joined },
        1 => Refusal { terms },
        2 => Acknowledgement,
        3 => Up { frame },
        4 => Down { frame },
    }
    ToManager {
        0 => Hello { roster, report },
        1 => Ask { id, want, pages },
        2 => Released { page, found, keeps },
        3 => Seen { serial },
        4 => Leaving,
        5 => Left,
    }
    ToMember {
        0 => Welcome { roster, touched },
        1 => Joining { roster, serial },
        2 => Members { roster },
        3 => Departed { serial },
        4 => Retiring,
        5 => Proceed,
        6 => Recall { recall },
        7 => Answer { id, answer },
        8 => Inherit { pages, content },
    }
    Answer {
        0 => Granted { is_exclusive, end, content, owner },
        1 => Copied { bytes, owner },
        2 => Owner { owner },
        3 => NoHeir,
    }
    Mode { 0 => FirstTouch, 1 => Coherent, }
    Want { 0 => Read, 1 => Write, 2 => Claim, 3 => Owner, 4 => HandOver, }
    Action { 0 => Inspect, 1 => Share, 2 => DiscardBlank, 3 => Discard, }
    Found { 0 => Nothing, 1 => Blank, 2 => Doubtful, 3 => Written { bytes }, }
    Content { 0 => Blank, 1 => Written { bytes }, }
}

impl Field for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn get(input: &mut &[u8]) -> Option<Self> {
        u8::get(input).filter(|byte| *byte <= 1).map(|byte| byte == 1)
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn get(input: &mut &[u8]) -> Option<Self> {
        if bool::get(input)? { T::get(input).map(Some) } else { Some(None) }
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u64).put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn get(input: &mut &[u8]) -> Option<Self> {
        (0..u64::get(input)?).map(|_| T::get(input)).collect()
    }
}

impl Field for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u64).put(out);
        out.extend_from_slice(self);
    }

    fn get(input: &mut &[u8]) -> Option<Self> {
        let length = usize::try_from(u64::get(input)?).ok()?;
        input.split_off(..length).map(Self::from)
    }
}

/// An IPv4 address travels as an IPv4-mapped one.
impl Field for SocketAddr {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::V4(address) => address.ip().to_ipv6_mapped().to_bits().put(out),
            Self::V6(address) => address.ip().to_bits().put(out),
        }
        self.port().put(out);
    }

    fn get(input: &mut &[u8]) -> Option<Self> {
        Some(Self::new(Ipv6Addr::from_bits(u128::get(input)?).to_canonical(), u16::get(input)?))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn packet_has_the_documented_bytes() {
        let packet = Packet { received: 2, body: Body::Up { frame: ToManager::Seen { serial: 7 } } };
        let mut bytes = Vec::new();
        packet.encode(&mut bytes);
        assert_eq!(bytes, [18, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 3, 7, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(Packet::decode(&mut &bytes[..21]), Ok(None));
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
            Packet { received: 2, body }.put(&mut bytes);
            bytes
        });
        weft_fuzz::fuzz(&valid, |body| {
            let bytes = [&(body.len() as u32).to_le_bytes()[..], body].concat();
            assert_ne!(Packet::decode(&mut &bytes[..]), Ok(None));
        });
    }
}
