//! Follows the order in which an earlier run of the program first touched its pages.
//!
//! However random the order is, its next pages are requested while the program works on the last ones. A fault on a
//! page that is not in the order is left to the ordinary policy, and the order goes on at the next fault that is.

use std::sync::Arc;

use super::{Advice, Ahead, DenseReadahead, Prefetcher, Run, SINGLES_AHEAD_MAX, Touch, WINDOW_PAGES_MAX};

/// Read-ahead by a recorded order.
#[derive(Clone, Debug)]
pub struct RecordedReadahead {
    order: Arc<[Run]>,
    /// The first page of each run with the run's position, sorted.
    positions: Vec<(u64, u32)>,
    /// The position from which on nothing was requested yet.
    next: usize,
    other: DenseReadahead,
}

impl RecordedReadahead {
    /// Follows an order; see [`crate::touch_order`].
    pub fn new(order: Arc<[Run]>, capacity_pages: u64) -> Self {
        let mut positions: Vec<_> = order.iter().map(|run| run.first).zip(0..).collect();
        positions.sort_unstable();
        Self { order, positions, next: 0, other: DenseReadahead::new(capacity_pages) }
    }

    /// The position of the run that has `page`.
    fn position_of(&self, page: u64) -> Option<usize> {
        let after = self.positions.partition_point(|(first, _)| *first <= page);
        let (first, position) = *self.positions.get(after.checked_sub(1)?)?;
        let position = position as usize;
        (page - first < self.order[position].count.into()).then_some(position)
    }
}

impl Prefetcher for RecordedReadahead {
    fn advise_touch(&mut self, touch: &Touch<'_>) -> Advice {
        match self.position_of(touch.page) {
            Some(_) => self.advise(touch.page, touch.under_way, touch.limit),
            None => self.other.advise_touch(touch),
        }
    }

    fn advise(&mut self, page: u64, under_way: bool, limit: &dyn Fn(u64) -> u32) -> Advice {
        let Some(position) = self.position_of(page) else { return self.other.advise(page, under_way, limit) };
        let touched = self.order[position];
        let rest = touched.count - (page - touched.first) as u32;
        let now = if under_way { 1 } else { rest.min(limit(page)).max(1) };
        // Two rounds are the most that may be under way. If the program is elsewhere, the order goes on from there.
        let rounds_end = position + 2 * SINGLES_AHEAD_MAX as usize;
        if !(position + 1..=rounds_end).contains(&self.next) {
            self.next = position + 1;
        }
        let candidates = &self.order[self.next.min(self.order.len())..rounds_end.min(self.order.len())];
        let mut pages = 0;
        let round = candidates.iter().take(SINGLES_AHEAD_MAX as usize).take_while(|run| {
            pages += run.count;
            pages <= WINDOW_PAGES_MAX
        });
        let round = &candidates[..round.count()];
        // Each round costs a fault. A fault in the middle of one must not start a short round, or all later ones are short.
        let is_whole = round.len() < candidates.len() || round.len() == SINGLES_AHEAD_MAX as usize;
        let round = if is_whole || rounds_end >= self.order.len() { round } else { &[] };
        self.next += round.len();
        Advice { now, ahead: Ahead::of(round.iter().map(|run| Run { count: run.count.min(limit(run.first)), ..*run })) }
    }
}
