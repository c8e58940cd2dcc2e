//! Lets tests that need userfaultfd skip on a machine without it, except in CI.

use std::fmt::Display;

use crate::uffd::{Features, Uffd};

/// What a test has opened, or `None` after printing why the test is skipped.
///
/// # Panics
/// Instead of skipping, if `CI` is set: Rust reports a test that returns early as passed.
pub fn or_skip<T>(opened: Result<T, impl Display>) -> Option<T> {
    let error = match opened {
        Ok(opened) => return Some(opened),
        Err(error) => error,
    };
    assert!(std::env::var_os("CI").is_none_or(|value| value.is_empty()), "CI must be able to run this test: {error}");
    eprintln!("skipped: {error}");
    None
}

/// A userfaultfd for a test of optional features themselves, or `None` on a kernel without them.
///
/// # Panics
/// As [`or_skip`], if there is no userfaultfd at all.
pub fn with_features(wanted: Features) -> Option<Uffd> {
    if or_skip(Uffd::supported())?.has(wanted) {
        return or_skip(Uffd::open(wanted));
    }
    eprintln!("not applicable: this kernel lacks the userfaultfd features {:#x}", wanted.0);
    None
}
