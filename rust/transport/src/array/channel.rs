//! One caller's reads and writes of an array, under one grant at a time.
//!
//! After an error the caller gets a current grant, and repeats the operation on the *same* channel: lenders then refuse
//! what is still on its way over that channel's old connections.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use weft_sys::clock;
use weft_sys::memory::Span;
use weft_wire::{FORWARDING_TOPIC, Forwarding, Grant, LENGTH_TOPIC, Range, Rights, STRIPE_BYTES, STRIPE_DIGEST_TOPIC};

use crate::array::error::ArrayError;
use crate::array::selection::Selection;
use crate::region::attached_region::place_from;
use crate::region::batch::Batch;
use crate::region::client::RegionClient;
use crate::region::exchange::{Failures, Policy};
use crate::region::heat::ExtentHeat;
use crate::region::replicas::Placement;
use crate::region::requests::{Division, ExtentRequests, Gatherer, Operation, Request};
use crate::{ConnectOptions, Identity, LenderError, RegionSpec, TransportError, Upgrade};

/// From this size on, a read of a sealed array uses all replicas.
const SPREAD_BYTES_MIN: u64 = 2 * STRIPE_BYTES;
/// How long a write waits for a first replica that still reports progress. It also waits for earlier writes of others.
const FORWARDING_MAX: Duration = Duration::from_secs(600);

/// A grant for an array, with the layout in which it is valid. Threads share it.
pub struct ArrayAccess {
    placement: Placement,
    is_sealed: bool,
    /// Whether writes go to the first replica only, which forwards them.
    is_forwarded: bool,
}

/// A home of each lender that has not confirmed the grant of a read in time; see [`ArrayChannel::read`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "the bytes may be out of date unless it is empty"]
pub struct Unconfirmed(pub Vec<usize>);

impl ArrayAccess {
    /// The copies in `spec` are those that are being filled. Reads prefer the first replica of each extent.
    pub fn new(spec: RegionSpec, is_sealed: bool, identity: &Arc<Identity>, options: &ConnectOptions) -> Self {
        Self { is_sealed, ..Self::of_extent(0, spec, identity, options) }
    }

    /// The access of an extent's first replica to the others. `spec` describes a region that is only this extent.
    pub fn of_extent(index: u32, spec: RegionSpec, identity: &Arc<Identity>, options: &ConnectOptions) -> Self {
        let is_forwarded = Grant::claimed_rights(&spec.grant).is_some_and(Rights::is_forwarded);
        let placement = place_from(index, spec, identity, options, &Arc::<[ExtentHeat]>::default());
        Self { placement, is_sealed: false, is_forwarded }
    }

    /// Has reads prefer replicas on other lenders than these.
    pub fn avoid(&self, lenders: &[String]) {
        let router = &self.placement.router;
        for extent in 0..router.extent_count() {
            for home in router.homes_of(extent).replicas {
                if lenders.iter().any(|name| **name == **self.lender_name(*home)) {
                    router.avoid_home(extent, *home);
                }
            }
        }
    }

    /// Sets the upgrade from TCP to a faster transport for connections to a lender.
    pub fn set_upgrade(&self, lender: &str, upgrade: Option<Arc<dyn Upgrade>>) {
        self.placement.homes.set_upgrade(lender, upgrade);
    }

    /// The name of a home's lender.
    pub fn lender_name(&self, home: usize) -> &Arc<str> {
        &self.placement.homes.lenders[self.lender_of(home)]
    }

    /// The index of a home's extent in the region.
    pub fn extent_index(&self, home: usize) -> u32 {
        self.placement.homes.extents[home].index
    }

    fn lender_of(&self, home: usize) -> usize {
        self.placement.homes.extents[home].lender
    }

    fn check(&self, mut failures: Failures) -> Result<(), ArrayError> {
        if failures.is_stopped {
            return Err(ArrayError::Stopped);
        }
        let first = failures.errors.drain(..).next();
        first.map_or(Ok(()), |(home, cause)| Err(ArrayError::Lender { extent: self.extent_index(home), cause }))
    }
}

/// The selected bytes from `start` on, with their memory unless they are filled.
struct Transfer<'a> {
    operation: Operation,
    selection: Selection<'a>,
    start: u64,
    length: u64,
    memory: Option<Span>,
}

impl Transfer<'_> {
    fn requests(&self, access: &ArrayAccess, division: Division) -> Result<Vec<ExtentRequests>, ArrayError> {
        let (gatherer, selection) =
            (Gatherer::new(&access.placement.router, self.operation.clone(), division), self.selection);
        if let Some(stride) = selection.stride().filter(|_| !matches!(self.operation, Operation::Read)) {
            let ranges = selection.strided_ranges(stride, self.start, self.length).ok_or(ArrayError::OutOfRange)?;
            return gather(gatherer.with_stride(stride), ranges, self.memory);
        }
        gather(gatherer, selection.ranges(self.start, self.length).ok_or(ArrayError::OutOfRange)?, self.memory)
    }
}

/// The requests for these ranges, whose bytes follow each other in `memory`.
fn gather(
    mut gatherer: Gatherer<'_>,
    ranges: impl Iterator<Item = Range>,
    memory: Option<Span>,
) -> Result<Vec<ExtentRequests>, ArrayError> {
    let mut at = 0;
    for range in ranges {
        let part = memory.map(|all| all.part(at, range.length as usize).expect("as long as the ranges"));
        gatherer.add(range, part).ok_or(ArrayError::OutOfRange)?;
        at += range.length as usize;
    }
    Ok(gatherer.finish())
}

fn batches_for<'a>(homes: &'a [usize], gathered: &'a ExtentRequests) -> impl Iterator<Item = Batch> + 'a {
    homes.iter().map(|home| Batch::new(&[*home], gathered.requests.iter().cloned()).in_way(gathered.way))
}

/// Connections to an array's lenders, opened as needed. They also serve the next array that it is used for.
pub struct ArrayChannel {
    client: Option<RegionClient>,
    /// The lenders at which bytes of a failed write may still arrive.
    unfenced: BTreeSet<Arc<str>>,
    may_have_stored: bool,
    should_stop: fn() -> bool,
}

impl Default for ArrayChannel {
    fn default() -> Self {
        Self::stopped_by(|| false)
    }
}

impl ArrayChannel {
    /// A channel whose operations call `should_stop` now and then, in the calling thread.
    pub fn stopped_by(should_stop: fn() -> bool) -> Self {
        Self { client: None, unfenced: BTreeSet::new(), may_have_stored: false, should_stop }
    }

    /// Whether the last write or fill may have stored a byte, even if it failed.
    pub const fn may_have_stored(&self) -> bool {
        self.may_have_stored
    }

    /// Fills `into` with the selected bytes, from byte `start` of the result on. After an error, its content is undefined.
    ///
    /// A replica that the coordinator has given up may not know that, and still answer with old bytes. So unless the
    /// array is sealed, the other lenders of the same extents confirm the grant, in the same round trip. If one is
    /// unresponsive, the bytes are only valid once the coordinator or [`confirm`](Self::confirm) has confirmed it.
    ///
    /// # Errors
    /// See [`ArrayError`].
    pub fn read(
        &mut self,
        access: &ArrayAccess,
        selection: Selection<'_>,
        start: u64,
        into: Span,
    ) -> Result<Unconfirmed, ArrayError> {
        let (router, length, mut should_stop) = (&access.placement.router, into.len() as u64, self.should_stop);
        let client = self.client(access);
        let division = client.division(length);
        let transfer = Transfer { operation: Operation::Read, selection, start, length, memory: Some(into) };
        let (mut batches, mut witnesses) = (Vec::new(), Vec::new());
        for ExtentRequests { extent, way, requests } in transfer.requests(access, division)? {
            batches.push(Batch::new(&router.replicas_in_turn(extent), requests).in_way(way));
            witnesses.extend(router.homes_of(extent).all.iter().filter(|_| !access.is_sealed));
        }
        witnesses.sort_unstable_by_key(|home| access.lender_of(*home));
        witnesses.dedup_by_key(|home| access.lender_of(*home));
        let read_from = lenders_among(access, batches.iter().map(|batch| &batch.homes[0]));
        let others = witnesses.iter().filter(|home| !read_from[access.lender_of(**home)]);
        batches.extend(others.map(|home| grant_check(*home).optional()));
        let policy =
            if access.is_sealed { Policy::FailOver { spreads: length >= SPREAD_BYTES_MIN } } else { Policy::Abort };
        let failures = client.run_in_threads(&mut batches, division.threads, policy, &mut should_stop);
        for home in batches.iter().flat_map(|batch| &batch.passed_over) {
            router.avoid_home(access.extent_index(*home) as usize, *home);
        }
        access.check(failures)?;
        let has_answered = lenders_among(access, batches.iter().flat_map(|batch| &batch.answered_by));
        witnesses.retain(|home| !has_answered[access.lender_of(*home)]);
        Ok(Unconfirmed(witnesses))
    }

    /// Waits until these lenders have confirmed the grant of a read under the same `access`.
    ///
    /// # Errors
    /// See [`ArrayError`].
    pub fn confirm(&mut self, access: &ArrayAccess, Unconfirmed(homes): &Unconfirmed) -> Result<(), ArrayError> {
        if homes.iter().any(|home| *home >= access.placement.homes.extents.len()) {
            return Err(ArrayError::OutOfRange);
        }
        self.run(access, &mut homes.iter().copied().map(grant_check).collect::<Vec<_>>())
    }

    /// Writes `from` to the selected bytes on every replica, from byte `start` of the selection on.
    ///
    /// # Errors
    /// See [`ArrayError`].
    pub fn write(
        &mut self,
        access: &ArrayAccess,
        selection: Selection<'_>,
        start: u64,
        from: Span,
    ) -> Result<(), ArrayError> {
        let length = from.len() as u64;
        self.store(access, &Transfer { operation: Operation::Write, selection, start, length, memory: Some(from) })
    }

    /// As [`write`](Self::write), for `length` bytes that are not sent: the region's byte `o` becomes `pattern[o % 8]`.
    ///
    /// # Errors
    /// See [`ArrayError`].
    pub fn fill(
        &mut self,
        access: &ArrayAccess,
        selection: Selection<'_>,
        (start, length): (u64, u64),
        pattern: [u8; 8],
    ) -> Result<(), ArrayError> {
        let operation = Operation::Fill(pattern);
        self.store(access, &Transfer { operation, selection, start, length, memory: None })
    }

    /// The greatest length of the array that the replicas of an extent know under this grant, after it is `announced` to them.
    ///
    /// A question gives `None` if one of them is unresponsive. An announcement waits for all.
    ///
    /// # Errors
    /// See [`ArrayError`].
    pub fn exchange_length(
        &mut self,
        access: &ArrayAccess,
        extent: usize,
        announced: Option<u64>,
    ) -> Result<Option<u64>, ArrayError> {
        let router = &access.placement.router;
        if extent >= router.extent_count() {
            return Err(ArrayError::OutOfRange);
        }
        let halves = announced.map(Forwarding::stripes_of).unwrap_or_default();
        let message = |home: &usize| {
            let batch = Batch::of(*home, Request::Message(LENGTH_TOPIC, vec![(*home, halves.clone())]));
            if announced.is_some() { batch } else { batch.optional() }
        };
        let mut batches: Vec<_> = router.homes_of(extent).replicas.iter().map(message).collect();
        self.run(access, &mut batches)?;
        let mut answers = batches.iter().flat_map(Batch::answers);
        Ok(answers.try_fold(0, |most: u64, answer| Some(most.max(u64::from_le_bytes(answer?.try_into().ok()?)))))
    }

    /// Those of the region's `stripes` whose replicas differ. Only digests are transferred.
    ///
    /// # Errors
    /// See [`ArrayError`].
    pub fn unequal_stripes(&mut self, access: &ArrayAccess, stripes: &[u64]) -> Result<Vec<u64>, ArrayError> {
        let (router, mut batches, mut compared) = (&access.placement.router, Vec::new(), Vec::new());
        for stripe in stripes {
            let location = stripe.checked_mul(STRIPE_BYTES).and_then(|offset| router.locate_byte(offset));
            let location = location.ok_or(ArrayError::OutOfRange)?;
            let number = u32::try_from(location.offset / STRIPE_BYTES).map_err(|_| ArrayError::OutOfRange)?;
            if let replicas @ [_, _, ..] = router.homes_of(location.extent as usize).replicas {
                compared.push((*stripe, batches.len()..batches.len() + replicas.len()));
                batches.extend(replicas.iter().map(|home| digest(*home, vec![number])));
            }
        }
        self.run(access, &mut batches)?;
        if let Some(batch) = batches.iter().find(|batch| batch.answers().any(|one| one.is_none_or(|it| it.len() != 8)))
        {
            let node = access.lender_name(batch.homes[0]);
            let cause = LenderError::new(&TransportError::too_short(node.to_string()), node);
            return Err(ArrayError::Lender { extent: access.extent_index(batch.homes[0]), cause });
        }
        let differ = |of: &[Batch]| of.iter().any(|batch| batch.answers().ne(of[0].answers()));
        Ok(compared.into_iter().filter(|(_, of)| differ(&batches[of.clone()])).map(|(stripe, _)| stripe).collect())
    }

    /// Writes `from` to these ranges, on every home but the first replica. It is that one which calls this.
    pub(crate) fn write_to_followers(
        &mut self,
        access: &ArrayAccess,
        ranges: &[Range],
        from: Span,
    ) -> Result<(), ArrayError> {
        let division = self.client(access).division(from.len() as u64);
        let gatherer = Gatherer::new(&access.placement.router, Operation::Write, division);
        let requests = gather(gatherer, ranges.iter().copied(), Some(from))?;
        let (mut to_replicas, mut to_copies) = (Vec::new(), Vec::new());
        for gathered in &requests {
            let homes = access.placement.router.homes_of(gathered.extent);
            to_replicas.extend(batches_for(&homes.replicas[1..], gathered));
            to_copies.extend(batches_for(homes.copies, gathered));
        }
        self.send(access, [to_replicas, to_copies], division)
    }

    /// Without a grant for forwarding, this writes to every home itself, so overlapping writes have no order.
    fn store(&mut self, access: &ArrayAccess, transfer: &Transfer<'_>) -> Result<(), ArrayError> {
        let division = self.client(access).division(transfer.memory.map_or(0, |_| transfer.length));
        let (mut to_replicas, mut to_copies, mut forwarding) = (Vec::new(), Vec::new(), BTreeSet::new());
        for gathered in &transfer.requests(access, division)? {
            let homes = access.placement.router.homes_of(gathered.extent);
            if access.is_forwarded && homes.all.len() > 1 {
                to_replicas.extend(batches_for(&homes.replicas[..1], gathered));
                forwarding.insert(homes.replicas[0]);
            } else {
                to_replicas.extend(batches_for(homes.replicas, gathered));
                to_copies.extend(batches_for(homes.copies, gathered));
            }
        }
        self.send(access, [to_replicas, to_copies], division)?;
        if forwarding.is_empty() { Ok(()) } else { self.await_forwarding(access, forwarding) }
    }

    /// Waits until these first replicas have passed on what they have got so far.
    fn await_forwarding(&mut self, access: &ArrayAccess, homes: BTreeSet<usize>) -> Result<(), ArrayError> {
        let question = |home, stripes| Batch::of(home, Request::Message(FORWARDING_TOPIC, vec![(home, stripes)]));
        let deadline = clock::now() + FORWARDING_MAX;
        let mut questions: Vec<Batch> = homes.into_iter().map(|home| question(home, Vec::new())).collect();
        while !questions.is_empty() {
            self.run(access, &mut questions)?;
            for asked in std::mem::take(&mut questions) {
                let (home, answer) = (asked.homes[0], asked.answers().next().flatten().unwrap_or_default());
                let first = access.lender_name(home);
                let cause = match Forwarding::decode(answer) {
                    Ok(Forwarding::Done) => continue,
                    Ok(Forwarding::Pending(mark)) if clock::now() < deadline => {
                        questions.push(question(home, Forwarding::stripes_of(mark)));
                        continue;
                    }
                    Ok(Forwarding::Pending(_)) => LenderError::timed_out(first),
                    Ok(Forwarding::Failed { node, is_timeout, detail }) => {
                        LenderError::of_follower(&node, is_timeout, detail)
                    }
                    Err(_) => LenderError::new(&TransportError::too_short(first.to_string()), first),
                };
                return Err(ArrayError::Lender { extent: access.extent_index(home), cause });
            }
        }
        Ok(())
    }

    /// Sends the batches for replicas, and then those for copies. A copy may therefore ignore bytes of pages that it has yet
    /// to fetch from a replica.
    fn send(&mut self, access: &ArrayAccess, steps: [Vec<Batch>; 2], division: Division) -> Result<(), ArrayError> {
        let mut should_stop = self.should_stop;
        self.may_have_stored = false;
        for mut batches in steps.into_iter().filter(|batches| !batches.is_empty()) {
            let name_of = |batch: &Batch| access.lender_name(batch.homes[0]);
            for batch in &batches {
                if self.unfenced.contains(name_of(batch)) {
                    access.check(self.client(access).fence(batch.homes[0], &mut should_stop))?;
                    self.unfenced.remove(name_of(batch));
                }
            }
            let client = self.client(access);
            let failures = client.run_in_threads(&mut batches, division.threads, Policy::Settle, &mut should_stop);
            self.may_have_stored |= !failures.is_all_stale;
            let unfinished = batches.iter().filter(|batch| batch.answers().any(|answer| answer.is_none()));
            self.unfenced.extend(unfinished.map(name_of).cloned());
            access.check(failures)?;
        }
        Ok(())
    }

    fn run(&mut self, access: &ArrayAccess, batches: &mut [Batch]) -> Result<(), ArrayError> {
        let mut should_stop = self.should_stop;
        access.check(self.client(access).run(batches, Policy::Abort, &mut should_stop))
    }

    fn client(&mut self, access: &ArrayAccess) -> &mut RegionClient {
        let homes = &access.placement.homes;
        let client = self.client.get_or_insert_with(|| RegionClient::new(homes));
        client.set_homes_reusing(homes);
        client
    }
}

/// By lender: whether it has one of these homes.
fn lenders_among<'a>(access: &ArrayAccess, homes: impl Iterator<Item = &'a usize>) -> Vec<bool> {
    let mut found = vec![false; access.placement.homes.lenders.len()];
    homes.for_each(|home| found[access.lender_of(*home)] = true);
    found
}

fn digest(home: usize, stripes: Vec<u32>) -> Batch {
    Batch::of(home, Request::Message(STRIPE_DIGEST_TOPIC, vec![(home, stripes)]))
}

fn grant_check(home: usize) -> Batch {
    digest(home, Vec::new())
}
