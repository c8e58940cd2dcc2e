//! Memory that a program uses already, and whose pages may leave from some moment on.
//!
//! Nothing watches it at first, so it costs nothing. Then it is taken over from its beginning on, part by part. The newest
//! part stays ordinary memory, whose first touches the kernel answers by itself.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_paging::PAGE_BYTES;
use weft_paging::inflight::low_bits;
use weft_sys::memory::Span;
use weft_sys::uffd::Features;

use crate::announcer::Subject;
use crate::calls::pager::{Memory, Pager, check_len};
use crate::children::forked_child::ChildWatch;
use crate::children::orders::MeetingPages;
use crate::error_messages::PagerError;
use crate::fork_gate::FORKS;
use crate::mapped_lender_memory::SharedParts;
use crate::options::{Options, RegionMode};
use crate::page_source::{Completion, PageChannel, PageRead, PageReply, PageSource, RUN_PAGES_MAX};
use crate::private_pages::source::PrivateSource;
use crate::private_pages::space_on_lenders::PrivatePages;
use crate::private_pages::storing::PrivateSink;
use crate::reactor::Reactor;
use crate::stall_clock::StallClock;
use crate::window::window_state::{Origin, WindowState};

/// How long the program is held back for a place. Another process makes it, so that never waits for the program.
const PLACE_PATIENCE: Duration = Duration::from_secs(30);

impl Pager {
    /// Serves private memory that the program uses already, once [`take_over`](Self::take_over) is called. What is missing
    /// there begins as zeros. The pages that leave go to places that the returned [`PrivatePages`] ask for. The span must
    /// stay mapped as long as the process runs.
    ///
    /// # Errors
    /// As [`Pager::region`].
    pub fn over(
        span: Span,
        watch: Option<Arc<dyn ChildWatch>>,
        options: &Options,
    ) -> Result<(Self, Arc<PrivatePages>), PagerError> {
        check_len(span.len())?;
        let patience = PLACE_PATIENCE + options.outage_timeout;
        let pages = PrivatePages::with_patience(Arc::new(Zeros), span.len() as u64 / PAGE_BYTES, patience);
        let source = Origin::Homes(Arc::new(PrivateSource(Arc::clone(&pages))));
        let shared = SharedParts::default();
        let target = WindowState::new(Subject::Program, span, RegionMode::Private, source, &shared, options)?;
        target.children().watch_until(0);
        target.children().note_taken_over();
        watch.into_iter().for_each(|watch| target.children().report_to(watch));
        let sink = Box::new(PrivateSink(Arc::clone(&pages)));
        let pager = Self::serve(target, Memory { span, ours: false, grows: true }, Some(sink), shared, options)?;
        Ok((pager, pages))
    }

    /// Has a thread of the pager call `report` before the program or a forked child first meets a lost page.
    pub fn on_lost_page(&self, report: fn()) {
        self.target.lost().announcer().on_loss(report);
    }

    /// Serves the first `end` bytes of the memory from now on: their pages may leave. `parts` are those of the new bytes
    /// that still are the memory of [`over`](Self::over), in order; something else may be mapped between them. Returns how
    /// many of them are here. The caller must have entered the [gate](FORKS).
    ///
    /// # Errors
    /// The kernel's.
    pub fn take_over(&self, end: u64, parts: &[(u64, u64)]) -> io::Result<u64> {
        let start = self.target.children().watched_bytes();
        let spans: Option<Vec<_>> = parts
            .iter()
            .map(|&(from, to)| self.memory.span.part(from as usize, to.checked_sub(from)? as usize))
            .collect();
        let Some(spans) = spans.filter(|_| start <= end) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        for &span in &spans {
            span.keep_small()?;
            // From here on nothing becomes a page of zeros by itself, so what is here now was touched before.
            self.target.backend().register(span)?;
        }
        // A child that was forked before this call treats these parts as its own. Its event must be handled before they count as
        // watched, or two pagers would serve them there. Registering has waited for such a fork, so its event is pending.
        let mut window = self.target.settled(|| self.target.addresses_mut());
        if FORKS.is_keeping() {
            spans.iter().try_for_each(|span| span.keep_from_children())?;
        }
        let (base, mut here, mut at) = (self.memory.span.base() as u64, 0, start);
        for (from, to) in parts.iter().copied().chain([(end, end)]) {
            if at < from {
                window.unmap(base + at, base + from);
            }
            at = to;
        }
        for span in spans {
            let first = span.base() as u64;
            self.target.pagemap().resident(first, first + span.len() as u64, |from, to| {
                here += to - from;
                self.target.arrived((from - base) / PAGE_BYTES, (to - from) / PAGE_BYTES, None);
            })?;
        }
        self.target.children().watch_until(end);
        Ok(here)
    }

    /// Waits until the resident pages fit the budget, or none can be evicted. Returns `false` at the deadline.
    pub fn await_budget(&self, deadline: Instant) -> bool {
        self.target.local().is_none_or(|local| local.budget.take(0, deadline))
    }

    /// How many bytes of the budget are resident in this process, and not in its forked children.
    pub fn own_bytes(&self) -> u64 {
        let used = self.target.local().map_or(0, |local| local.budget.used());
        used.saturating_sub(self.target.children().counted_pages()) * PAGE_BYTES
    }

    /// How many bytes count against the budget, the pages of forked children included.
    pub fn charged_bytes(&self) -> u64 {
        self.target.local().map_or(0, |local| local.budget.used()) * PAGE_BYTES
    }

    /// How many bytes have content, wherever it is: now, and at most since the last call.
    pub fn content_bytes(&self) -> (u64, u64) {
        let (now, peak) = self.target.local().map_or((0, 0), |local| local.footprint.take());
        (now * PAGE_BYTES, peak * PAGE_BYTES)
    }

    /// How long the program has waited for this memory. Faults are counted, and the caller may add other waits.
    pub fn stalls(&self) -> &StallClock {
        self.target.tally().stalls()
    }

    /// Whether a child that is forked now gets its missing pages from this pager.
    pub fn serves_children(&self) -> bool {
        self.target.uffd().features().has(Features::EVENT_FORK) || FORKS.is_keeping()
    }

    /// Returns the pages through which the [`ParentLink`](crate::ParentLink) of each forked child finds this pager. Call it once,
    /// before [`take_over`](Self::take_over). From then on, every fork waits for the pager, or must be announced.
    ///
    /// # Errors
    /// The kernel's.
    pub fn meeting_pages(&self) -> io::Result<MeetingPages> {
        let method = self.target.method().expect("a program's memory is writable");
        let pages = MeetingPages::map(self.target.uffd().features(), method)?;
        self.target.children().meet_at(pages);
        self.target.uffd().register(pages.span(), false)?;
        Ok(pages)
    }

    /// Checks that another child can be served. It takes no lock, so a thread of the program may call it.
    ///
    /// # Errors
    /// Why not, for people.
    pub fn admit_child(&self) -> Result<(), String> {
        self.target.children().admit()
    }

    /// Returns when no forked child needs this process any more; for a process that is about to end.
    pub fn complete_children(&self) {
        self.target.children().complete();
    }
}

/// The source of memory that begins as zeros: no node is asked for them.
struct Zeros;

/// The replies that were not collected yet.
#[derive(Default)]
struct ZeroChannel(Vec<Completion>);

impl PageSource for Zeros {
    fn channel(&self) -> Box<dyn PageChannel> {
        Box::<ZeroChannel>::default()
    }

    fn zeros(&self, _first: u64, count: u32) -> u64 {
        low_bits(count)
    }

    fn home(&self, _page: u64) -> Arc<str> {
        "here".into()
    }

    fn run_at(&self, _page: u64) -> u32 {
        RUN_PAGES_MAX
    }
}

impl PageChannel for ZeroChannel {
    fn submit(&mut self, read: PageRead) {
        let reply = PageReply { pages: read.into, zero_map: low_bits(read.count), bytes: 0, home: Zeros.home(0) };
        self.0.push((read.id, Ok(reply)));
    }

    fn advance(&mut self, _: &mut Reactor, done: &mut Vec<Completion>) {
        done.append(&mut self.0);
    }
}
