//! The public parts of a cluster's secret.
//!
//! A cluster's first secret is any text. A rotated one is `RANDOM.SERIAL.ORIGIN`, where the origin is the same for all
//! its successors: the first secret's [`cluster_of_secret`] and its DA namespace, in hex. See `weft/model/keyring.py`.

use ring::digest;

const RANDOM_BYTES: usize = 32;
const SERIAL_DIGITS_MAX: usize = 9;
const ORIGIN_BYTES: usize = 26;

/// How many rotations preceded a secret.
pub fn serial_of_secret(secret: &[u8]) -> u64 {
    parse_rotated(secret).map_or(0, |(serial, _)| serial)
}

/// The cluster id for endpoints that know only a secret, so that they find each other whatever language they are
/// written in. A rotation does not change it.
pub fn cluster_of_secret(secret: &[u8]) -> [u8; 16] {
    let first = || digest::digest(&digest::SHA256, &[b"weft endpoints ", secret].concat()).as_ref().to_vec();
    let origin = parse_rotated(secret).map_or_else(first, |(_, origin)| origin);
    origin[..16].try_into().expect("both have more than sixteen bytes")
}

/// Decodes lower-case hex digits.
pub fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |letter: &u8| b"0123456789abcdef".iter().zip(0u8..).find(|(known, _)| *known == letter).map(|it| it.1);
    text.as_bytes().chunks(2).map(|pair| Some(digit(&pair[0])? << 4 | digit(pair.get(1)?)?)).collect()
}

fn parse_rotated(secret: &[u8]) -> Option<(u64, Vec<u8>)> {
    let (random, rest) = std::str::from_utf8(secret).ok()?.split_once('.')?;
    let (serial, origin) = rest.split_once('.')?;
    let is_number = serial.len() <= SERIAL_DIGITS_MAX && serial.starts_with(|first| matches!(first, '1'..='9'));
    let (random, serial, origin) = (from_hex(random)?, serial.parse().ok()?, from_hex(origin)?);
    (is_number && random.len() == RANDOM_BYTES && origin.len() == ORIGIN_BYTES).then_some((serial, origin))
}
