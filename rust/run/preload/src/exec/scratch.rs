//! Memory on the stack, of a size that is known only at run time. A mapping would stay in the parent of a `vfork`.

use std::ffi::c_char;
use std::mem::MaybeUninit;

type Body<'a> = &'a mut dyn FnMut(&mut [MaybeUninit<usize>]);

/// Calls `body` with so many words, and at most twice as many, unless that is more than a stack can be expected to have.
pub fn with_words<T>(count: usize, body: impl FnOnce(&mut [MaybeUninit<usize>]) -> T) -> Option<T> {
    #[inline(never)]
    fn sized<const COUNT: usize>(body: Body<'_>) {
        body(&mut [const { MaybeUninit::uninit() }; COUNT]);
    }
    macro_rules! powers {
        ($($exponent:literal)*) => { [$((1 << $exponent, sized::<{ 1 << $exponent }>)),*] };
    }
    static SIZES: [(usize, fn(Body<'_>)); 13] = powers!(4 5 6 7 8 9 10 11 12 13 14 15 16);
    let (mut body, mut result) = (Some(body), None);
    SIZES.iter().find(|(size, _)| *size >= count)?.1(&mut |words| result = body.take().map(|body| body(words)));
    result
}

/// Calls `body` with the concatenation of `parts`, as a C string.
pub fn with_text<'a, T>(
    parts: impl Iterator<Item = &'a [u8]> + Clone,
    body: impl FnOnce(*const c_char) -> T,
) -> Option<T> {
    let len: usize = parts.clone().map(<[u8]>::len).sum();
    with_words(len / size_of::<usize>() + 1, |words| {
        let start = words.as_mut_ptr().cast::<u8>();
        // SAFETY: the words have space for all parts and the terminator.
        parts.flatten().chain(&[0]).enumerate().for_each(|(index, byte)| unsafe { start.add(index).write(*byte) });
        body(start.cast())
    })
}
