//! The writer's side of the lenders' [undo logs](crate::lender::undo_log): tells lenders which stripes to keep before it
//! writes, and when it has flushed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use weft_sys::clock::halfway;
use weft_wire::{Range, STRIPE_BYTES, Unflushed};

use crate::region::batch::Batch;
use crate::region::client::RegionClient;
use crate::region::homes::Homes;
use crate::region::requests::{Request, Stripes};
use crate::{LenderError, TransportError};

/// Stripes of which a lender is told at once, so that a far one costs fewer round trips. It answers nobody else while it
/// copies them, which takes a few milliseconds.
const STRIPES_TOLD: usize = 4;

/// What lenders keep for one extent.
#[derive(Debug)]
enum Kept {
    /// Everything, because the extent was empty.
    All,
    Stripes(BTreeSet<u32>),
}

/// A lender's replica of an extent, by name: the numbers of homes change with the layout.
type Replica = (Arc<str>, u32);

/// What a writer has told its lenders since its last flush.
#[derive(Debug, Default)]
pub(crate) struct UnflushedWrites {
    kept: BTreeMap<Replica, Kept>,
    /// Replicas to which a flush has begun to write.
    begun: BTreeSet<Replica>,
}

fn replica(homes: &Homes, extent: usize) -> Replica {
    (homes.name_of(extent), homes.extents[extent].index)
}

impl UnflushedWrites {
    /// Whether no lender knows of writes since the last flush.
    pub fn is_empty(&self) -> bool {
        self.kept.is_empty() && self.begun.is_empty()
    }

    /// Makes the lenders keep the content of the stripes that writes to these ranges of their homes will overwrite.
    pub fn keep(
        &mut self,
        client: &mut RegionClient,
        writes: impl Iterator<Item = (usize, Range)>,
        deadline: Instant,
    ) -> Result<(), Vec<LenderError>> {
        let homes = Arc::clone(client.homes());
        let stripes_of = |(extent, Range { offset, length }): (usize, Range)| {
            let stripes = offset / STRIPE_BYTES..(offset + length).div_ceil(STRIPE_BYTES);
            stripes.map(move |stripe| (extent, u32::try_from(stripe).expect("an extent has fewer than 2^32 stripes")))
        };
        let mut new: BTreeSet<(usize, u32)> = writes.flat_map(stripes_of).collect();
        new.retain(|(extent, stripe)| !self.is_kept(&replica(&homes, *extent), *stripe));
        let messages = new.into_iter().map(|(extent, stripe)| vec![(extent, vec![stripe])]).collect();
        let told = tell(client, Unflushed::Keep, messages, deadline);
        for (extent, stripes, was_empty) in told.answers {
            match self.kept.entry(replica(&homes, extent)).or_insert_with(|| Kept::Stripes(BTreeSet::new())) {
                kept if was_empty => *kept = Kept::All,
                Kept::Stripes(kept) => kept.extend(stripes),
                Kept::All => {}
            }
        }
        without_errors(told.errors)
    }

    fn is_kept(&self, replica: &Replica, stripe: u32) -> bool {
        match self.kept.get(replica) {
            Some(Kept::All) => true,
            Some(Kept::Stripes(stripes)) => stripes.contains(&stripe),
            None => false,
        }
    }

    /// Tells the lenders of these extents that a flush begins to write to them.
    pub fn begin(
        &mut self,
        client: &mut RegionClient,
        extents: impl Iterator<Item = usize>,
        deadline: Instant,
    ) -> Result<(), Vec<LenderError>> {
        let homes = Arc::clone(client.homes());
        let new = extents.filter(|extent| !self.begun.contains(&replica(&homes, *extent)));
        let told = tell(client, Unflushed::Begin, by_lender(&homes, new), deadline);
        self.begun.extend(told.extents().map(|extent| replica(&homes, extent)));
        without_errors(told.errors)
    }

    /// Tells the lenders of `copies` about extents with uncommitted writes. Such a lender may be fetching those writes
    /// from another replica, and must not keep them if the attachment ends first.
    ///
    /// They are told each time: one of them may have had the extent before, and released it since.
    pub fn tell_newcomers(
        &mut self,
        client: &mut RegionClient,
        copies: &[usize],
        deadline: Instant,
    ) -> Result<(), Vec<LenderError>> {
        let homes = Arc::clone(client.homes());
        let written: BTreeSet<u32> = self.kept.keys().chain(&self.begun).map(|(_, index)| *index).collect();
        let new = copies.iter().copied().filter(|extent| written.contains(&homes.extents[*extent].index));
        let told = tell(client, Unflushed::Keep, by_lender(&homes, new), deadline);
        for replica in told.extents().map(|extent| replica(&homes, extent)) {
            self.begun.remove(&replica);
            self.kept.insert(replica, Kept::Stripes(BTreeSet::new()));
        }
        without_errors(told.errors)
    }

    /// Tells every lender that knows of unflushed writes that they are flushed.
    ///
    /// What if the writer dies when only some lenders know? All were told first that a flush has begun, so those that
    /// were not told of its end report that it was interrupted.
    pub fn commit(&mut self, client: &mut RegionClient, deadline: Instant) -> Result<(), Vec<LenderError>> {
        let homes = Arc::clone(client.homes());
        let is_written = |extent: &usize| {
            let replica = replica(&homes, *extent);
            self.kept.contains_key(&replica) || self.begun.contains(&replica)
        };
        let written: Vec<usize> = (0..homes.extents.len()).filter(is_written).collect();
        if written.len() > 1 {
            self.begin(client, written.iter().copied(), deadline)?;
        }
        let told = tell(client, Unflushed::Commit, by_lender(&homes, written.into_iter()), deadline);
        for replica in told.extents().map(|extent| replica(&homes, extent)) {
            self.kept.remove(&replica);
            self.begun.remove(&replica);
        }
        without_errors(told.errors)?;
        // What is left belongs to replicas that the region no longer has.
        self.kept.clear();
        self.begun.clear();
        Ok(())
    }
}

/// Whether a lender of the region reports that an earlier writer was stopped in the middle of a flush.
/// `replicas` are the homes of each extent that have its content: one of them has to answer.
pub(crate) fn is_torn<'a>(
    client: &mut RegionClient,
    mut replicas: impl Iterator<Item = &'a [usize]> + Clone,
    deadline: Instant,
) -> Result<bool, LenderError> {
    let homes = Arc::clone(client.homes());
    let told = tell(client, Unflushed::Ask, by_lender(&homes, replicas.clone().flatten().copied()), deadline);
    if told.answers.iter().any(|(_, _, is_torn)| *is_torn) {
        return Ok(true);
    }
    let error_of = |home: &usize| told.errors.iter().find(|error| *error.node == *homes.name_of(*home));
    let unknown = replicas.find(|replicas| replicas.iter().all(|home| error_of(home).is_some()));
    unknown.and_then(|replicas| error_of(replicas.last()?)).map_or(Ok(false), |error| Err(error.clone()))
}

/// The result of some messages.
struct Told {
    /// For each extent of an answered message: its number, its stripes, and whether the answer is yes.
    answers: Vec<(usize, Vec<u32>, bool)>,
    errors: Vec<LenderError>,
}

impl Told {
    fn extents(&self) -> impl Iterator<Item = usize> {
        self.answers.iter().map(|(extent, _, _)| *extent)
    }
}

/// One message for each lender of these extents.
fn by_lender(homes: &Homes, extents: impl Iterator<Item = usize>) -> Vec<Stripes> {
    let mut lenders: BTreeMap<usize, Stripes> = BTreeMap::new();
    extents.for_each(|extent| lenders.entry(homes.extents[extent].lender).or_default().push((extent, Vec::new())));
    lenders.into_values().collect()
}

/// Sends messages to all their lenders at once. They get half of the time, so that a silent one leaves some for the next step.
fn tell(client: &mut RegionClient, request: Unflushed, messages: Vec<Stripes>, deadline: Instant) -> Told {
    let batch = |message: &Stripes| {
        Batch::of(message[0].0, Request::Message(request as u64, message.clone())).with_in_flight_max(STRIPES_TOLD)
    };
    let mut batches: Vec<Batch> = messages.iter().map(batch).collect();
    let mut told = Told { answers: Vec::new(), errors: client.run_until(&mut batches, halfway(deadline)) };
    for (message, batch) in messages.into_iter().zip(&batches) {
        let (node, Some(Some(answer))) = (client.homes().name_of(message[0].0), batch.answers().next()) else {
            continue;
        };
        if answer.len() == message.len() {
            told.answers.extend(message.into_iter().zip(answer).map(|((home, those), byte)| (home, those, *byte == 1)));
        } else if told.errors.iter().all(|error| *error.node != *node) {
            told.errors.push(LenderError::new(&TransportError::too_short(node.to_string()), &node));
        }
    }
    told
}

fn without_errors(errors: Vec<LenderError>) -> Result<(), Vec<LenderError>> {
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}
