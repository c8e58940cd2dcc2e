//! The newest connection of each writer of an extent. Bytes of its older connections are refused, so that an abandoned
//! write never overwrites a later one.

use lru::LruCache;
use weft_wire::{Code, Refusal};

/// Writers remembered for one extent. An array has one for each thread that uses it at a time; those that connected
/// longest ago are forgotten.
const WRITERS_MAX: usize = 16_384;

#[derive(Clone, Copy)]
struct Newest {
    epoch: u64,
    /// Whether no bytes of an older connection can land any more.
    is_alone: bool,
}

/// By the writer's id.
pub(crate) struct Writers(LruCache<u64, Newest>);

impl Writers {
    pub fn new() -> Self {
        Self(LruCache::unbounded())
    }

    /// Records `epoch` as the newest connection of `writer`. Returns whether it is known to be alone.
    pub fn open(&mut self, writer: u64, epoch: u64) -> Result<bool, Refusal> {
        self.check(writer, epoch)?;
        let is_alone = self.0.peek(&writer).is_some_and(|known| known.epoch == epoch && known.is_alone);
        self.0.put(writer, Newest { epoch, is_alone });
        if self.0.len() > WRITERS_MAX {
            self.0.pop_lru();
        }
        Ok(is_alone)
    }

    /// Records that no bytes of a connection before `epoch` can land any more.
    pub fn set_alone(&mut self, writer: u64, epoch: u64) {
        if let Some(known) = self.0.peek_mut(&writer).filter(|known| known.epoch == epoch) {
            known.is_alone = true;
        }
    }

    /// Refuses a connection that its writer has replaced by a newer one.
    pub fn check(&self, writer: u64, epoch: u64) -> Result<(), Refusal> {
        if self.0.peek(&writer).is_some_and(|known| known.epoch > epoch) {
            let detail = "this writer has opened a newer connection; its writes on this one are dropped";
            return Err(Refusal::new(Code::StaleGeneration, detail));
        }
        Ok(())
    }
}
