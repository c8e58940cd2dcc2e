//! The writer's side of the lenders' [undo logs](crate::lender::undo_log): tells lenders which stripes to keep before it
//! writes, and when it has flushed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use weft_pager::FetchError;
use weft_sys::clock::halfway;
use weft_wire::{Code, STRIPE_BYTES, Unflushed, UnflushedExtents};

use crate::TransportError;
use crate::region::homes::{Homes, Links, fetch_error};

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

/// Lenders are told one after the other. Each may take half of the time that is left, so that a silent one takes none of
/// the others'.
impl UnflushedWrites {
    /// Whether no lender knows of writes since the last flush.
    pub fn is_empty(&self) -> bool {
        self.kept.is_empty() && self.begun.is_empty()
    }

    /// Makes the lenders keep the content of the stripes that these (extent, offset, length) will overwrite.
    pub fn keep(
        &mut self,
        links: &mut Links,
        homes: &Homes,
        writes: impl Iterator<Item = (usize, u64, u64)>,
        deadline: Instant,
    ) -> Result<(), Vec<FetchError>> {
        let stripes_of = |(extent, offset, length): (usize, u64, u64)| {
            let stripes = offset / STRIPE_BYTES..(offset + length).div_ceil(STRIPE_BYTES);
            stripes.map(move |stripe| (extent, u32::try_from(stripe).expect("an extent has fewer than 2^32 stripes")))
        };
        let written: BTreeSet<(usize, u32)> = writes.flat_map(stripes_of).collect();
        let mut new: BTreeMap<usize, Vec<(usize, u32)>> = BTreeMap::new();
        for (extent, stripe) in written {
            if !self.is_kept(&replica(homes, extent), stripe) {
                new.entry(links.lender_of(extent)).or_default().push((extent, stripe));
            }
        }
        let mut errors = Vec::new();
        for (lender, stripes) in new {
            let told = stripes
                .chunks(STRIPES_TOLD)
                .try_for_each(|stripes| self.keep_at(links, homes, lender, stripes, halfway(deadline)));
            errors.extend(told.err());
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    fn is_kept(&self, replica: &Replica, stripe: u32) -> bool {
        match self.kept.get(replica) {
            Some(Kept::All) => true,
            Some(Kept::Stripes(stripes)) => stripes.contains(&stripe),
            None => false,
        }
    }

    /// Makes one lender keep the content of these stripes.
    fn keep_at(
        &mut self,
        links: &mut Links,
        homes: &Homes,
        lender: usize,
        stripes: &[(usize, u32)],
        deadline: Instant,
    ) -> Result<(), FetchError> {
        let requests: Vec<Extents> = stripes.iter().map(|(extent, stripe)| vec![(*extent, vec![*stripe])]).collect();
        let answers = tell_each(links, homes, Unflushed::Keep, lender, &requests, deadline)?;
        for ((extent, stripe), answer) in stripes.iter().zip(answers) {
            let kept = self.kept.entry(replica(homes, *extent)).or_insert_with(|| Kept::Stripes(BTreeSet::new()));
            match kept {
                _ if answer.contains(&true) => *kept = Kept::All,
                Kept::Stripes(stripes) => _ = stripes.insert(*stripe),
                Kept::All => {}
            }
        }
        Ok(())
    }

    /// Tells the lenders of these extents that a flush begins to write to them.
    pub fn begin(
        &mut self,
        links: &mut Links,
        homes: &Homes,
        extents: impl Iterator<Item = usize>,
        deadline: Instant,
    ) -> Result<(), Vec<FetchError>> {
        let new = extents
            .filter(|extent| !self.begun.contains(&replica(homes, *extent)))
            .map(|extent| (extent, Vec::new()))
            .collect();
        let mut errors = Vec::new();
        for (lender, extents) in by_lender(links, new) {
            match tell(links, homes, Unflushed::Begin, lender, &extents, halfway(deadline)) {
                Ok(_) => self.begun.extend(extents.iter().map(|(extent, _)| replica(homes, *extent))),
                // An earlier version does not know whether a flush was interrupted; it takes the pages all the same.
                Err(error) if error.code == Code::NotSupported.name() => {}
                Err(error) => errors.push(error),
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// Tells the lenders of `copies` about extents with uncommitted writes. Such a lender may be fetching those writes
    /// from another replica, and must not keep them if the attachment ends first.
    ///
    /// They are told each time: one of them may have had the extent before, and released it since.
    pub fn tell_newcomers(
        &mut self,
        links: &mut Links,
        homes: &Homes,
        copies: &[usize],
        deadline: Instant,
    ) -> Result<(), Vec<FetchError>> {
        let written: BTreeSet<u32> = self.kept.keys().chain(&self.begun).map(|(_, index)| *index).collect();
        let is_written = |extent: &&usize| written.contains(&homes.extents[**extent].index);
        let new: BTreeMap<usize, Vec<u32>> =
            copies.iter().filter(is_written).map(|extent| (*extent, Vec::new())).collect();
        let mut errors = Vec::new();
        for (lender, extents) in by_lender(links, new) {
            match tell(links, homes, Unflushed::Keep, lender, &extents, halfway(deadline)) {
                Ok(_) => {
                    for (extent, _) in &extents {
                        let replica = replica(homes, *extent);
                        self.begun.remove(&replica);
                        self.kept.insert(replica, Kept::Stripes(BTreeSet::new()));
                    }
                }
                Err(error) => errors.push(error),
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// Tells every lender that knows of unflushed writes that they are flushed.
    ///
    /// What if the writer dies when only some lenders know? All were told first that a flush has begun, so those that
    /// were not told of its end report that it was interrupted.
    pub fn commit(&mut self, links: &mut Links, homes: &Homes, deadline: Instant) -> Result<(), Vec<FetchError>> {
        let is_told = |extent: &usize| {
            let replica = replica(homes, *extent);
            self.kept.contains_key(&replica) || self.begun.contains(&replica)
        };
        let told: Vec<usize> = (0..homes.extents.len()).filter(is_told).collect();
        if told.len() > 1 {
            self.begin(links, homes, told.iter().copied(), deadline)?;
        }
        let mut errors = Vec::new();
        for (lender, extents) in by_lender(links, told.into_iter().map(|extent| (extent, Vec::new())).collect()) {
            match tell(links, homes, Unflushed::Commit, lender, &extents, halfway(deadline)) {
                Ok(_) => {
                    for (extent, _) in &extents {
                        self.kept.remove(&replica(homes, *extent));
                        self.begun.remove(&replica(homes, *extent));
                    }
                }
                Err(error) => errors.push(error),
            }
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        // What is left belongs to replicas that the region no longer has.
        self.kept.clear();
        self.begun.clear();
        Ok(())
    }
}

/// Whether a lender of the region reports that an earlier writer was stopped in the middle of a flush. Lenders of
/// earlier versions do not know. `replicas` are the homes of each extent that have its content: one of them has to answer.
pub(crate) fn is_torn<'a>(
    links: &mut Links,
    homes: &Homes,
    replicas: impl Iterator<Item = &'a [usize]> + Clone,
    deadline: Instant,
) -> Result<bool, FetchError> {
    let mut answered = BTreeSet::new();
    let mut failure = None;
    let all = replicas.clone().flatten().map(|home| (*home, Vec::new())).collect();
    for (lender, extents) in by_lender(links, all) {
        match tell(links, homes, Unflushed::Ask, lender, &extents, halfway(deadline)) {
            Ok(answers) if answers.contains(&true) => return Ok(true),
            Err(error) if error.code != Code::NotSupported.name() => failure = Some(error),
            Ok(_) | Err(_) => answered.extend(extents.iter().map(|(home, _)| *home)),
        }
    }
    let is_known = replicas.into_iter().all(|homes| homes.iter().any(|home| answered.contains(home)));
    failure.filter(|_| !is_known).map_or(Ok(false), Err)
}

type Extents = Vec<(usize, Vec<u32>)>;

fn by_lender(links: &Links, extents: BTreeMap<usize, Vec<u32>>) -> BTreeMap<usize, Extents> {
    let mut lenders: BTreeMap<usize, Extents> = BTreeMap::new();
    for (extent, stripes) in extents {
        lenders.entry(links.lender_of(extent)).or_default().push((extent, stripes));
    }
    lenders
}

/// Sends one request about a lender's extents; returns its answer for each.
fn tell(
    links: &mut Links,
    homes: &Homes,
    request: Unflushed,
    lender: usize,
    extents: &Extents,
    deadline: Instant,
) -> Result<Vec<bool>, FetchError> {
    let answers = tell_each(links, homes, request, lender, std::slice::from_ref(extents), deadline)?;
    Ok(answers.into_iter().flatten().collect())
}

/// Sends several requests to one lender before it answers the first; returns its answers to each.
fn tell_each(
    links: &mut Links,
    homes: &Homes,
    request: Unflushed,
    lender: usize,
    requests: &[Extents],
    deadline: Instant,
) -> Result<Vec<Vec<bool>>, FetchError> {
    let (first, _) = requests.iter().flatten().next().expect("a lender is only told about its extents");
    let (peer, _) = links.ready(*first, deadline)?;
    let incarnation = peer.identity().map_or(0, |identity| identity.incarnation);
    let encode = |extents: &Extents| {
        let grant: Arc<[u8]> = homes.grant(extents[0].0);
        let extents = extents.iter().map(|(extent, stripes)| (homes.extents[*extent].index, stripes.clone())).collect();
        UnflushedExtents { incarnation, grant: &grant, extents }.encode()
    };
    let payloads: Vec<Vec<u8>> = requests.iter().map(encode).collect();
    let answer_bytes_max = requests.iter().map(Vec::len).max().unwrap_or(0);
    let answers = peer.request_again(request as u64, &payloads, answer_bytes_max, deadline).and_then(|answers| {
        let is_whole = answers.iter().zip(requests).all(|(answer, extents)| answer.len() == extents.len());
        is_whole.then_some(answers).ok_or_else(|| TransportError::Closed { peer: homes.lenders[lender].to_string() })
    });
    answers
        .map(|answers| answers.into_iter().map(|bytes| bytes.into_iter().map(|byte| byte == 1).collect()).collect())
        .map_err(|error| fetch_error(&error, &homes.lenders[lender]))
}
