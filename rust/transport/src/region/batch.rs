//! The requests of one operation for one extent, and how far they have come.

use std::collections::VecDeque;
use std::sync::Arc;

use smallvec::SmallVec;
use weft_wire::Range;

use crate::region::requests::Request;

/// Most requests in flight to one lender: up to 64 MiB, which a link of 10 Gbit/s carries in 50 ms.
const IN_FLIGHT_MAX: usize = 64;

/// Requests that are sent in order.
pub(crate) struct Batch {
    /// The homes that can carry them out, the preferred one first. Only reads have several.
    pub homes: SmallVec<usize, 2>,
    /// Batches of one lender with different ways may use different connections.
    pub way: usize,
    /// Whether it is given up if its lender is unresponsive.
    pub is_optional: bool,
    /// It sends nothing while its lender has so many requests.
    pub in_flight_max: usize,
    /// The homes that have answered, and those that were passed over because they failed or were unresponsive.
    pub answered_by: SmallVec<usize, 2>,
    pub passed_over: SmallVec<usize, 2>,
    pub(super) entries: Vec<Entry>,
    /// The entries that are neither sent nor answered, ascending.
    pub(super) waiting: VecDeque<usize>,
    /// How often it has turned from an unresponsive lender to another.
    pub(super) moves: u32,
}

pub(super) struct Entry {
    pub request: Arc<Request>,
    /// The home that has it now.
    pub sent_to: Option<usize>,
    pub answer: Option<Vec<u8>>,
}

impl Batch {
    pub fn new(homes: &[usize], requests: impl IntoIterator<Item = Arc<Request>>) -> Self {
        let entries: Vec<_> =
            requests.into_iter().map(|request| Entry { request, sent_to: None, answer: None }).collect();
        Self {
            homes: homes.into(),
            way: 0,
            is_optional: false,
            in_flight_max: IN_FLIGHT_MAX,
            answered_by: SmallVec::new(),
            passed_over: SmallVec::new(),
            waiting: (0..entries.len()).collect(),
            entries,
            moves: 0,
        }
    }

    /// The same for one home and one request.
    pub fn of(home: usize, request: Request) -> Self {
        Self::new(&[home], [Arc::new(request)])
    }

    pub fn in_way(self, way: usize) -> Self {
        Self { way, ..self }
    }

    pub fn with_in_flight_max(self, in_flight_max: usize) -> Self {
        Self { in_flight_max, ..self }
    }

    pub fn optional(self) -> Self {
        Self { is_optional: true, ..self }
    }

    /// The ranges that it transfers.
    pub fn ranges(&self) -> impl Iterator<Item = Range> {
        self.entries.iter().filter_map(|entry| entry.request.frame()).flat_map(|frame| &frame.ranges).copied()
    }

    /// The bytes of its data that cross the link.
    pub fn bytes(&self) -> u64 {
        self.entries.iter().map(|entry| entry.request.payload_bytes()).sum()
    }

    /// The body of each request's answer; `None` if it has none.
    pub fn answers(&self) -> impl Iterator<Item = Option<&[u8]>> {
        self.entries.iter().map(|entry| entry.answer.as_deref())
    }

    /// Has an entry sent again, in its place in the order.
    pub(super) fn put_back(&mut self, entry: usize) {
        self.entries[entry].sent_to = None;
        self.waiting.insert(self.waiting.partition_point(|other| *other < entry), entry);
    }
}
