//! What is done about lenders that refuse pages which are evicted.
//!
//! Their replicas may be given up, if others have the extents. Until then the pages stay in local memory, and the program
//! is told if that lasts.

use std::cell::Cell;
use std::time::{Duration, Instant};

use weft_page_io::FetchError;
use weft_sys::clock;

use crate::announcer::Announcer;

/// How long a home node may refuse pages before the program is told. When an extent has moved, the new home node is known
/// within a few seconds.
const REFUSAL_GRACE: Duration = Duration::from_secs(10);

/// Since when an evictor's pages are refused, and whether the program was told.
#[derive(Default)]
pub(crate) struct Refusals(Cell<Refused>);

#[derive(Clone, Copy, Default)]
enum Refused {
    #[default]
    No,
    Since(Instant),
    /// The program was told.
    Said,
}

impl Refusals {
    /// Notes the first error of an eviction, or that it had none. Tells the program if pages are refused for too long.
    pub fn note(&self, announcer: &Announcer, error: Option<&FetchError>) {
        let next = match (self.0.get(), error) {
            (_, None) => Refused::No,
            (Refused::No, Some(_)) => Refused::Since(clock::now()),
            (Refused::Since(first), Some(error)) if clock::since(first) > REFUSAL_GRACE => {
                // Once is enough: the pages stay here, and every flush names the error again.
                announcer.warn(&format!("{error}: its pages stay in local memory, which may exceed its budget"));
                Refused::Said
            }
            (same, Some(_)) => same,
        };
        self.0.set(next);
    }
}
