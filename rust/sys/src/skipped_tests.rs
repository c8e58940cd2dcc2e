//! Lets tests that need userfaultfd skip on a machine without it, except in CI.

use std::fmt::Display;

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
