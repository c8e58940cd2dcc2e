//! What an extent contained at its writer's last flush, so that writes after that flush can be undone.
//!
//! A program that uses more memory than its machine has must send modified pages to their lender before it flushes
//! them. These writes must still be lost if the program ends, or if an exception leaves the attachment. So before its
//! first write to a stripe, the writer asks the lender to keep the stripe's content. A flush drops what was kept; a
//! newer attachment restores it.
//!
//! A stripe that was never written costs nothing to keep, which is the usual case: a region is filled once. The content of
//! others goes to a file ([`UndoLogFile`]), because a lender's memory is for what it lends.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use weft_sys::memory::PAGE_BYTES;
use weft_sys::parcel::{Parcel, Unpacking, malformed};
use weft_wire::{Code, Refusal, STRIPE_BYTES};

use crate::lender::undo_log_file::{InheritedFiles, Kept, UndoLogFile};

/// Pages in a stripe.
const STRIPE_PAGES: u64 = STRIPE_BYTES / PAGE_BYTES as u64;

/// The pages of an extent, with the record of those that were ever written.
pub(crate) trait Content {
    /// The size in pages.
    fn pages(&self) -> u64;
    /// Copies one page. Fails if the disk has corrupted it.
    fn read_page(&self, page: u64, into: &mut [u8; PAGE_BYTES]) -> Result<(), Refusal>;
    /// Overwrites one page.
    fn write_page(&self, page: u64, bytes: &[u8; PAGE_BYTES]);
    /// Whether no page was ever written.
    fn is_empty(&self) -> bool;
    /// Whether the page was ever written.
    fn is_written(&self, page: u64) -> bool;
    /// Records that the page was never written. Its memory must be zero.
    fn clear_written(&self, page: u64);
}

/// The earlier content of one stripe.
#[derive(Debug, Default)]
struct Stripe {
    /// The pages that had content, counted from the stripe's first.
    pages: Vec<u16>,
    /// Their content, if there are any.
    content: Option<Kept>,
}

/// The earlier content of an extent.
#[derive(Debug)]
pub(crate) struct UndoLog {
    /// The generation of the writer.
    pub generation: u64,
    /// Whether the writer's flush has begun. A flush overwrites content without keeping it, so if it is interrupted,
    /// the extent holds parts of two states.
    pub flushing: bool,
    /// Whether no page had been written. Then no stripe has to be kept.
    pub was_empty: bool,
    stripes: BTreeMap<u32, Stripe>,
    file: Arc<UndoLogFile>,
}

impl UndoLog {
    /// An empty log for `content`, begun before a writer of this generation writes to it.
    pub fn new(generation: u64, content: &dyn Content, file: Arc<UndoLogFile>) -> Self {
        Self { generation, flushing: false, was_empty: content.is_empty(), stripes: BTreeMap::new(), file }
    }

    pub fn pack(&self, parcel: &mut Parcel) {
        parcel.number(self.generation);
        parcel.flag(self.flushing);
        parcel.flag(self.was_empty);
        parcel.list(self.stripes.iter(), |(number, stripe), parcel| {
            parcel.number((*number).into());
            parcel.list(stripe.pages.iter(), |page, parcel| parcel.number((*page).into()));
            parcel.option(stripe.content.as_ref(), Kept::pack);
        });
    }

    pub fn unpack(
        parcel: &mut Unpacking<'_>,
        file: Arc<UndoLogFile>,
        inherited: &mut InheritedFiles,
    ) -> io::Result<Self> {
        let (generation, flushing, was_empty) = (parcel.number()?, parcel.flag()?, parcel.flag()?);
        let stripes = parcel.list(|parcel| {
            let (number, pages): (_, Vec<_>) = (parcel.number()?, parcel.list(Unpacking::number::<u16>)?);
            let content = parcel.option(|parcel| Kept::unpack(parcel, &file, inherited))?;
            if content.as_ref().map_or(0, Kept::size_bytes) != pages.len() * PAGE_BYTES {
                return Err(malformed());
            }
            Ok((number, Stripe { pages, content }))
        })?;
        Ok(Self { generation, flushing, was_empty, stripes, file })
    }

    /// Keeps one stripe, unless it is kept already.
    ///
    /// # Errors
    /// `OutOfRange`, or `NoMemory` if the machine has no space.
    pub fn keep(&mut self, stripe: u32, content: &dyn Content) -> Result<(), Refusal> {
        let first = u64::from(stripe) * STRIPE_PAGES;
        if first >= content.pages() {
            return Err(Refusal::new(Code::OutOfRange, format!("stripe {stripe} is outside the extent")));
        }
        if self.was_empty || self.stripes.contains_key(&stripe) {
            return Ok(());
        }
        let end = content.pages().min(first + STRIPE_PAGES);
        let (mut kept, mut bytes) = (Stripe::default(), Vec::new());
        let mut page_bytes = [0; PAGE_BYTES];
        for page in (first..end).filter(|page| content.is_written(*page)) {
            content.read_page(page, &mut page_bytes)?;
            // Pages of zeros need no copy: `restore` empties every page that has none.
            if page_bytes.iter().any(|byte| *byte != 0) {
                kept.pages.push(u16::try_from(page - first).expect("a stripe has 512 pages"));
                bytes.extend_from_slice(&page_bytes);
            }
        }
        if !bytes.is_empty() {
            kept.content = Some(self.file.keep(bytes)?);
        }
        self.stripes.insert(stripe, kept);
        Ok(())
    }

    /// Restores the content. No writer may be inside the gate.
    ///
    /// # Errors
    /// Some of it cannot be read back. Those pages keep what was written last.
    pub fn restore(self, content: &dyn Content) -> io::Result<()> {
        if self.was_empty {
            (0..content.pages()).for_each(|page| empty(page, content));
            return Ok(());
        }
        let mut result = Ok(());
        for (stripe, kept) in self.stripes {
            let first = u64::from(stripe) * STRIPE_PAGES;
            let mut copies = kept.pages.iter().enumerate().peekable();
            let mut bytes = [0; PAGE_BYTES];
            for page in first..content.pages().min(first + STRIPE_PAGES) {
                let Some((index, _)) = copies.next_if(|(_, kept)| first + u64::from(**kept) == page) else {
                    empty(page, content);
                    continue;
                };
                match kept.content.as_ref().expect("it has pages").read_page(index, &mut bytes) {
                    Ok(()) => content.write_page(page, &bytes),
                    Err(error) => result = Err(error),
                }
            }
        }
        result
    }
}

fn empty(page: u64, content: &dyn Content) {
    if content.is_written(page) {
        content.write_page(page, &[0; PAGE_BYTES]);
        content.clear_written(page);
    }
}
