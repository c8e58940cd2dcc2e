//! Checks the ranges of a read or write before any byte moves.

use std::collections::HashMap;
use std::sync::Arc;

use weft_wire::Advert;

use crate::Failure;
use crate::piece::{Direction, Part};

/// Refuses an invalid transfer before any byte moves: a vector moves whole or not at all.
///
/// # Errors
/// `bad_argument`, `out_of_range` or `read_only`, naming the part.
pub fn check(direction: Direction, parts: &[Part]) -> Result<u64, Failure> {
    let Some(first) = parts.first() else {
        return Err(Failure::argument("the vector is empty; pass at least one range"));
    };
    let mut total = 0u64;
    // Most transfers use one advert, and need no map.
    let mut seen: Option<HashMap<u64, &Arc<Advert>>> = None;
    for (index, part) in parts.iter().enumerate() {
        let length = part.span.len() as u64;
        if !Arc::ptr_eq(&part.advert, &first.advert) {
            let known = seen.get_or_insert_default().entry(part.advert.buffer).or_insert(&part.advert);
            let first_too = first.advert.buffer == part.advert.buffer;
            if !known.opens_the_same(&part.advert) || (first_too && !first.advert.opens_the_same(&part.advert)) {
                let detail = format!(
                    "part {index} uses a different advert for the same buffer than an earlier part; use one advert"
                );
                return Err(Failure::argument(detail).at(&part.advert.region(), part.offset));
            }
        }
        let region = || part.advert.region();
        if length == 0 {
            return Err(Failure::argument(format!("buffer {index} is empty; each needs at least one byte")));
        }
        if part.offset.checked_add(length).is_none_or(|end| end > part.advert.size_bytes) {
            let end = part.offset.saturating_add(length);
            let detail = format!(
                "bytes {}..{end} are outside the advert, which has {} bytes (part {index})",
                part.offset, part.advert.size_bytes
            );
            return Err(Failure::new("out_of_range", &part.advert.owner, detail).at(&region(), part.offset));
        }
        if direction == Direction::Write && !part.advert.writable {
            let detail = format!("the advert is read-only (part {index}); ask its owner for a writable one");
            return Err(Failure::new("read_only", &part.advert.owner, detail).at(&region(), part.offset));
        }
        total = total.saturating_add(length);
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use weft_sys::memory::Span;

    use super::*;

    #[test]
    fn one_invalid_part_refuses_the_vector() {
        let (owner, grant) = ("owner".to_owned(), Arc::new([]));
        let advert = Arc::new(Advert {
            buffer: 7,
            incarnation: 1,
            size_bytes: 100,
            writable: false,
            owner,
            grant,
            extent: None,
        });
        let part = |offset, bytes: &mut [u8]| Part { advert: Arc::clone(&advert), offset, span: Span::of(bytes) };
        let mut memory = [0u8; 60];
        let (good, bad) = memory.split_at_mut(30);
        let parts = [part(0, good), part(71, bad)];
        assert_eq!(check(Direction::Read, &parts).unwrap_err().code, "out_of_range");
        assert_eq!(check(Direction::Write, &parts[..1]).unwrap_err().code, "read_only");
        assert_eq!(check(Direction::Read, &[part(u64::MAX, &mut [0; 2])]).unwrap_err().code, "out_of_range");
        assert_eq!(check(Direction::Read, &[]).unwrap_err().code, "bad_argument");
        assert_eq!(check(Direction::Read, &parts[..1]), Ok(30));
    }
}
