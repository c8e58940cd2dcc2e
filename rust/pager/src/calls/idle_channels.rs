//! Channels, with their receive buffers, for calls that read and write a window without touching it.

use std::io;
use std::sync::{Arc, Mutex};

use weft_page_io::page_source::{PAGE, PageSource, RUN_PAGES_MAX};
use weft_page_io::{BlockingReader, FetchError};
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Mapping, Span};

use crate::error_messages::PagerError;
use crate::window::window_state::WindowState;

/// How many idle lanes are kept open. More concurrent callers open their own and close them afterwards.
const LANES_KEPT_MAX: usize = 2;
/// The size of the buffer for one reply.
const LANDING_BYTES: usize = RUN_PAGES_MAX as usize * PAGE;

/// Batches that one call has in flight: enough to keep a connection busy while one is installed.
pub(crate) const DEPTH: usize = 4;

/// A channel and the buffers that receive its replies.
pub(crate) struct Lane {
    /// Dropped first, which cancels the reads into the buffers.
    pub reader: BlockingReader,
    landings: Mapping,
}

impl Lane {
    /// The memory for `count` pages in one of the [`DEPTH`] buffers.
    pub fn landing(&self, index: usize, count: u32) -> Span {
        self.landings.span().part(index * LANDING_BYTES, count as usize * PAGE).expect("a batch fits its buffer")
    }
}

/// The lanes that are idle.
pub(crate) struct Lanes(Mutex<Vec<Lane>>);

impl Lanes {
    pub fn new() -> Self {
        Self(Mutex::new(Vec::with_capacity(LANES_KEPT_MAX)))
    }

    /// Takes an idle lane, or opens one, for one operation.
    pub fn take(&self, target: &WindowState, source: &dyn PageSource) -> Result<Lane, PagerError> {
        if let Some(lane) = self.0.lock_unpoisoned().pop() {
            return Ok(lane);
        }
        let landings =
            Mapping::anonymous(DEPTH * LANDING_BYTES, true).map_err(PagerError::system("map a receive buffer"))?;
        let reader = BlockingReader::with_dialers(source.channel(), Some(Arc::clone(target.dialers())));
        Ok(Lane { reader: reader.map_err(PagerError::system("open a channel"))?, landings })
    }

    /// Keeps a lane for the next operation, unless requests are still outstanding on it.
    pub fn give_back(&self, lane: Lane) {
        let mut lanes = self.0.lock_unpoisoned();
        if lanes.len() < LANES_KEPT_MAX && lane.reader.outstanding() == 0 {
            lanes.push(lane);
        }
    }
}

/// Maps a receive buffer and touches its pages.
pub(crate) fn warm_landing() -> io::Result<Mapping> {
    let landing = Mapping::anonymous(LANDING_BYTES, true)?;
    for start in (0..LANDING_BYTES).step_by(PAGE) {
        landing.span().part(start, 1).expect("inside").copy_from(&[0]);
    }
    Ok(landing)
}

/// Turns a home node's error for a requested page into the caller's error.
pub(crate) fn unavailable(target: &WindowState, page: u64, error: &FetchError) -> PagerError {
    PagerError::Unavailable(Box::new(target.lost().describe(page, error)))
}
