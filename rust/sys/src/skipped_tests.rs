//! Lets a test skip on a machine that lacks its prerequisite.
//!
//! Rust counts a test that returns early as passed. `tests/cargo_test.py` corrects that from the line that [`skip`] prints.

use std::fmt::Display;
use std::io::Write;

use crate::uffd::{Features, Uffd};

/// Reports that the calling test is skipped. The caller then returns.
pub fn skip(reason: impl Display) {
    eprintln!("skipped: {reason}");
    // Plain `cargo test` hides that line, but not a direct write.
    if !std::env::args_os().any(|argument| argument == "--show-output" || argument == "--nocapture") {
        let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
        let _ = std::io::stderr().write_all(line.as_bytes());
    }
}

/// What a test of paging has opened, or `None` after reporting that the test is skipped.
///
/// # Panics
/// Instead of skipping, if `PAGING_REQUIRED` is set, as in `.ci/run`.
pub fn or_skip<T>(opened: Result<T, impl Display>) -> Option<T> {
    let error = match opened {
        Ok(opened) => return Some(opened),
        Err(error) => error,
    };
    let may_skip = std::env::var_os("PAGING_REQUIRED").is_none_or(|value| value.is_empty());
    assert!(may_skip, "PAGING_REQUIRED is set, but this test cannot run: {error}");
    skip(error);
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
    skip(format_args!("not applicable: this kernel lacks the userfaultfd features {:#x}", wanted.0));
    None
}
