//! Compresses and decompresses single records.

use std::cell::RefCell;

use lz4_flex::block;
use weft_wire::Codec;
use zstd::bulk::{Compressor, Decompressor};

/// Zstandard's fastest level that makes smaller records than LZ4.
const LEVEL: i32 = 1;

thread_local! {
    /// Records are independent, so one of each is enough for a thread, however many connections it serves.
    static COMPRESSOR: RefCell<Option<Compressor<'static>>> = const { RefCell::new(None) };
    static DECOMPRESSOR: RefCell<Option<Decompressor<'static>>> = const { RefCell::new(None) };
}

/// The space that a record of `length` bytes may take.
pub(super) fn space_for(codec: Codec, length: usize) -> usize {
    match codec {
        Codec::Lz4 => block::get_maximum_output_size(length),
        Codec::Zstd => zstd::zstd_safe::compress_bound(length),
    }
}

/// Compresses `bytes` into `space`; returns the size. `None` if it does not work.
pub(super) fn compress(codec: Codec, bytes: &[u8], space: &mut [u8]) -> Option<usize> {
    match codec {
        Codec::Lz4 => block::compress_into(bytes, space).ok(),
        Codec::Zstd => COMPRESSOR.with_borrow_mut(|kept| {
            if kept.is_none() {
                *kept = Some(Compressor::new(LEVEL).ok()?);
            }
            kept.as_mut()?.compress_to_buffer(bytes, space).ok()
        }),
    }
}

/// Decompresses what a peer sent into `space`; returns the size.
///
/// # Errors
/// What is wrong with it. Content that does not fit is an error too.
pub(super) fn decompress(codec: Codec, stored: &[u8], space: &mut [u8]) -> Result<usize, String> {
    match codec {
        Codec::Lz4 => block::decompress_into(stored, space).map_err(|error| error.to_string()),
        Codec::Zstd => DECOMPRESSOR.with_borrow_mut(|kept| {
            if kept.is_none() {
                *kept = Some(Decompressor::new().map_err(|error| error.to_string())?);
            }
            let decompressor = kept.as_mut().expect("made just now");
            decompressor.decompress_to_buffer(stored, space).map_err(|error| error.to_string())
        }),
    }
}
