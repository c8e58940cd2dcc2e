//! One thread's reads and writes of an array, under one grant at a time.
//!
//! Nothing is retried here. After an error the caller gets a current grant, and repeats the operation on the *same*
//! channel: lenders then refuse what is still on its way over that channel's old connections.

use std::sync::Arc;

use weft_sys::memory::Span;
use weft_wire::{Kind, Range, STRIPE_BYTES};

use crate::array::error::ArrayError;
use crate::array::pipeline::Pipeline;
use crate::array::selection::Selection;
use crate::region::attached_region::place;
use crate::region::heat::ExtentHeat;
use crate::region::homes::Links;
use crate::region::replicas::{ExtentHomes, Placement};
use crate::{ConnectOptions, Identity, RegionSpec};

/// A grant for an array, with the layout in which it is valid. Threads share it.
pub struct ArrayAccess {
    placement: Placement,
    is_sealed: bool,
}

impl ArrayAccess {
    /// The copies in `spec` are those that are being filled. Reads go to the first replica of each extent.
    pub fn new(spec: RegionSpec, is_sealed: bool, identity: &Arc<Identity>, options: &ConnectOptions) -> Self {
        Self { placement: place(spec, identity, options, &Arc::<[ExtentHeat]>::default()), is_sealed }
    }

    /// Calls `visit` for each part of the selected bytes that is contiguous in an extent, with its range there and its
    /// offset in the buffer.
    fn for_each_part(
        &self,
        (selection, start, buffer): (Selection<'_>, u64, Span),
        mut visit: impl FnMut(ExtentHomes<'_>, Range, u64) -> Result<(), ArrayError>,
    ) -> Result<(), ArrayError> {
        let mut at = 0;
        for mut range in selection.ranges(start, buffer.len() as u64).ok_or(ArrayError::OutOfRange)? {
            while range.length > 0 {
                let (place, homes) = self.placement.router.homes_at(range.offset).ok_or(ArrayError::OutOfRange)?;
                let length = range.length.min(place.contiguous);
                visit(homes, Range { offset: place.offset, length }, at)?;
                (range, at) = (Range { offset: range.offset + length, length: range.length - length }, at + length);
            }
        }
        Ok(())
    }
}

/// Connections to an array's lenders, opened as needed.
#[derive(Default)]
pub struct ArrayChannel(Option<(Arc<ArrayAccess>, Links)>);

impl ArrayChannel {
    /// Fills `into` with the selected bytes, from byte `start` of the result on.
    ///
    /// A replica that the coordinator has given up may not know that, and still answer with old bytes. So unless the
    /// array is sealed, the other lenders of the same extents confirm the grant, in the same round trip.
    ///
    /// # Errors
    /// See [`ArrayError`].
    pub fn read(
        &mut self,
        access: &Arc<ArrayAccess>,
        selection: Selection<'_>,
        start: u64,
        into: Span,
    ) -> Result<(), ArrayError> {
        self.read_extents(access, selection, start, into, |_| true)
    }

    /// As [`read`](Self::read), but only the bytes in the extents whose index `is_wanted`. Those never change with the
    /// layout, so threads can divide a read by them.
    ///
    /// # Errors
    /// See [`ArrayError`].
    pub fn read_extents(
        &mut self,
        access: &Arc<ArrayAccess>,
        selection: Selection<'_>,
        start: u64,
        into: Span,
        is_wanted: impl Fn(u32) -> bool,
    ) -> Result<(), ArrayError> {
        let mut is_checked = vec![false; access.placement.homes.extents.len()];
        let mut pipeline = Pipeline::new(self.links(access), Kind::Read, into);
        access.for_each_part((selection, start, into), |homes, range, at| {
            if !is_wanted(access.placement.homes.extents[homes.replicas[0]].index) {
                return Ok(());
            }
            homes.replicas.iter().chain(homes.copies).for_each(|home| is_checked[*home] = !access.is_sealed);
            pipeline.push(homes.replicas[0], range, at)
        })?;
        pipeline.flush()?;
        (0..is_checked.len()).filter(|home| is_checked[*home]).try_for_each(|home| pipeline.check_grant(home))?;
        pipeline.finish().map(drop)
    }

    /// Writes `from` to the selected bytes on every replica, from byte `start` of the selection on.
    ///
    /// Copies get them afterwards. A copy may then ignore bytes of pages that it has yet to fetch from a replica.
    ///
    /// # Errors
    /// See [`ArrayError`].
    pub fn write(
        &mut self,
        access: &Arc<ArrayAccess>,
        selection: Selection<'_>,
        start: u64,
        from: Span,
    ) -> Result<(), ArrayError> {
        let mut write_to = |to_copies: bool| {
            let mut pipeline = Pipeline::new(self.links(access), Kind::Write, from);
            access.for_each_part((selection, start, from), |homes, range, at| {
                let homes = if to_copies { homes.copies } else { homes.replicas };
                homes.iter().try_for_each(|home| pipeline.push(*home, range, at))
            })?;
            pipeline.finish().map(drop)
        };
        write_to(false)?;
        if access.placement.router.copies().next().is_some() { write_to(true) } else { Ok(()) }
    }

    /// Those of the region's `stripes` whose replicas differ. Only digests are transferred.
    ///
    /// # Errors
    /// See [`ArrayError`].
    pub fn unequal_stripes(&mut self, access: &Arc<ArrayAccess>, stripes: &[u64]) -> Result<Vec<u64>, ArrayError> {
        let mut pipeline = Pipeline::new(self.links(access), Kind::Read, Span::of_const(&[]));
        let mut compared = Vec::new();
        for stripe in stripes {
            let found = stripe.checked_mul(STRIPE_BYTES).and_then(|offset| access.placement.router.homes_at(offset));
            let (place, homes) = found.ok_or(ArrayError::OutOfRange)?;
            if homes.replicas.len() > 1 {
                let number = u32::try_from(place.offset / STRIPE_BYTES).map_err(|_| ArrayError::OutOfRange)?;
                homes.replicas.iter().try_for_each(|home| pipeline.ask_digest(*home, number))?;
                compared.push((*stripe, homes.replicas.len()));
            }
        }
        let mut digests = pipeline.finish()?.into_iter();
        compared.retain(|(_, count)| {
            let of_replicas: Vec<u64> = digests.by_ref().take(*count).collect();
            of_replicas.iter().any(|digest| *digest != of_replicas[0])
        });
        Ok(compared.into_iter().map(|(stripe, _)| stripe).collect())
    }

    fn links(&mut self, access: &Arc<ArrayAccess>) -> &mut Links {
        let homes = || Arc::clone(&access.placement.homes);
        let links = match self.0.take() {
            Some((used, links)) if Arc::ptr_eq(&used, access) => links,
            Some((_, links)) => links.for_layout(homes()),
            None => Links::new(homes()),
        };
        &mut self.0.insert((Arc::clone(access), links)).1
    }
}
