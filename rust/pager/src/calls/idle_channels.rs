//! Channels, with their receive buffers, for calls that read and write a window without touching it.

use std::io;
use std::sync::Mutex;

use weft_sys::lock::MutexExt;
use weft_sys::memory::{Mapping, Span};

use crate::FetchError;
use crate::error_messages::PagerError;
use crate::page_source::PAGE;
use crate::page_source::{PageChannel, PageSource, RUN_PAGES_MAX};
use crate::window::arrived_pages::Content;
use crate::window::window_state::WindowState;

/// How many idle lanes are kept open. More concurrent callers open their own and close them afterwards.
const LANES_KEPT_MAX: usize = 2;
/// The size of the buffer for one reply.
const LANDING_BYTES: usize = RUN_PAGES_MAX as usize * PAGE;

/// A channel and the buffer that receives its replies.
pub(crate) struct Lane {
    pub channel: Box<dyn PageChannel>,
    pub landing: Mapping,
}

/// The lanes that are idle.
pub(crate) struct Lanes(Mutex<Vec<Lane>>);

impl Lanes {
    pub fn new() -> Self {
        Self(Mutex::new(Vec::with_capacity(LANES_KEPT_MAX)))
    }

    /// Takes an idle lane, or opens one, for one operation.
    pub fn take(&self, target: &WindowState, source: &dyn PageSource, page: u64) -> Result<Lane, PagerError> {
        if let Some(lane) = self.0.lock_unpoisoned().pop() {
            return Ok(lane);
        }
        let landing = warm_landing().map_err(PagerError::system("map a landing"))?;
        let channel = source.channel().map_err(|error| unavailable(target, page, &error))?;
        Ok(Lane { channel, landing })
    }

    /// Keeps a lane for the next operation, unless requests are still outstanding on it.
    pub fn give_back(&self, lane: Lane) {
        let mut lanes = self.0.lock_unpoisoned();
        if lanes.len() < LANES_KEPT_MAX && lane.channel.outstanding() == 0 {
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

/// The content of a batch's pages, zeros or received bytes, for callers that install on their own thread.
pub(crate) fn content_of(landing: Span, zero: bool, start: usize, pages: u32) -> Content {
    if zero {
        return Content::Zeros;
    }
    Content::Bytes(landing.part(start, pages as usize * PAGE).expect("a batch fits its landing"))
}
