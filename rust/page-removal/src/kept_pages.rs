//! Keeps pages that are marked as clean and cannot be dirtied again, because the program has protected or moved them.
//!
//! The kernel does not free a page that has another reference. That one is never released, because the page may move where
//! nothing finds it, so the page stays resident.

use weft_sys::reclaim::{self, HeldPages};

/// The largest pipe that any user may have by default.
const PIPE_BYTES: usize = 1 << 20;
/// A quarter of what all pipes of a user may hold by default.
const PIPES_MAX: usize = 16;

/// References to pages, until it is dropped.
#[derive(Default)]
pub struct KeptPages {
    pipes: Vec<HeldPages>,
}

impl KeptPages {
    /// Takes over the page that `from` has held longest.
    ///
    /// # Errors
    /// Why it cannot be kept, for people.
    pub fn take_over(&mut self, from: &HeldPages) -> Result<(), String> {
        if self.pipes.last().is_some_and(|pipe| from.pass_first(pipe).is_ok()) {
            return Ok(());
        }
        // The mapping may then have a copy, and not the page that is held.
        if !reclaim::hiding_keeps_pins() {
            return Err("this kernel cannot keep such a page".to_owned());
        }
        if self.pipes.len() == PIPES_MAX {
            return Err("too many such pages are kept already".to_owned());
        }
        let pipe = HeldPages::new(PIPE_BYTES).and_then(|pipe| from.pass_first(&pipe).map(|()| pipe));
        self.pipes.push(pipe.map_err(|error| format!("no pipe can hold that page ({error})"))?);
        Ok(())
    }
}
