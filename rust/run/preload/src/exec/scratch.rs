//! Memory on the stack, of a size that is known only at run time. A mapping would stay in the parent of a `vfork`.

use std::mem::MaybeUninit;

/// Calls `body` with at least so many words, unless that is more than a stack can be expected to have.
pub fn with_words<T>(count: usize, body: impl FnOnce(&mut [MaybeUninit<usize>]) -> T) -> Option<T> {
    #[inline(never)]
    fn sized<const COUNT: usize, T>(body: impl FnOnce(&mut [MaybeUninit<usize>]) -> T) -> T {
        body(&mut [const { MaybeUninit::uninit() }; COUNT])
    }
    Some(match count {
        ..=0x100 => sized::<0x100, T>(body),
        ..=0x400 => sized::<0x400, T>(body),
        ..=0x2000 => sized::<0x2000, T>(body),
        ..=0x20000 => sized::<0x20000, T>(body),
        _ => return None,
    })
}

/// Calls `body` with the concatenation of `parts`, as a C string.
pub fn with_text<'a, T>(
    parts: impl Iterator<Item = &'a [u8]> + Clone,
    body: impl FnOnce(*const std::ffi::c_char) -> T,
) -> Option<T> {
    let len: usize = parts.clone().map(<[u8]>::len).sum();
    with_words(len / size_of::<usize>() + 1, |words| {
        let start = words.as_mut_ptr().cast::<u8>();
        // SAFETY: the words have room for all parts and the terminator.
        parts.flatten().chain(&[0]).enumerate().for_each(|(index, byte)| unsafe { start.add(index).write(*byte) });
        body(start.cast())
    })
}
