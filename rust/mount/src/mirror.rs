//! What differs for a read-only tree that shows another file system.
//!
//! Its names may be any bytes. In the tree's paths, each character stands for one byte, as in Latin-1.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

/// The settings of such a tree.
#[derive(Clone, Copy, Debug)]
pub struct Mirror {
    /// How long the kernel may answer from what it knows.
    pub known_for: Duration,
    /// Whether the size of a file may turn out to be another when it is opened or read.
    pub may_change: bool,
}

pub(crate) fn to_text(name: &OsStr) -> String {
    name.as_bytes().iter().copied().map(char::from).collect()
}

pub(crate) fn to_name(text: &str) -> OsString {
    OsString::from_vec(text.chars().map(|byte| byte as u8).collect())
}
