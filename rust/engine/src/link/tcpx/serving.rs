//! The owner's side: answers one connection's requests about the plugin, and lends it the advertised memory.

use std::sync::{Arc, Mutex};

use weft_net_plugin::{Channel, Direction, Event, Handle, Memory, Nonce, PIECE_BYTES, PluginError};
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Span, Spans};
use weft_transport::{Admit, Admitted, SideChannel, Ticket};
use weft_wire::{Code, PluginRequest, Refusal};

use super::{NOT_SELECTED, Tcpx};

/// Most transfers in one direction whose result was not asked for: four times a lane's window.
const UNFINISHED_MAX: usize = 256;

type Answer = Result<Option<Vec<u8>>, Refusal>;

/// The plugin connections beside one TCP connection, which end with it.
pub struct ServedChannel {
    tcpx: Option<Arc<Tcpx>>,
    gpu: Option<u16>,
    channel: Option<Channel>,
    /// Accepted transfers whose result was not asked for, by direction.
    unfinished: [usize; 2],
    progress: Arc<Mutex<Progress>>,
}

/// What the driver's thread has reported.
#[derive(Default)]
struct Progress {
    /// Transfers that were copied before their result was asked for, by direction.
    moved: [usize; 2],
    /// The request that the connection waits with: a `Finish` of this direction, or the offer.
    waiting: Option<(Ticket, Option<Direction>)>,
    failure: Option<Refusal>,
}

impl Progress {
    /// Records an event. Returns the answer to the waiting request, if the event decides that.
    fn record(&mut self, event: Event) -> Option<(Ticket, Result<Vec<u8>, Refusal>)> {
        let answer = match event {
            Event::Listening(handle) => Ok(handle.to_vec()),
            Event::Connected { .. } => return None,
            Event::Moved(direction) if self.waiting.is_some_and(|(_, awaited)| awaited == Some(direction)) => {
                Ok(Vec::new())
            }
            Event::Moved(direction) => {
                self.moved[direction as usize] += 1;
                return None;
            }
            Event::Failed(error) => Err(self.failure.insert(Refusal::new(Code::Internal, error.0)).clone()),
        };
        self.waiting.take().map(|(ticket, _)| (ticket, answer))
    }
}

impl ServedChannel {
    pub fn new(tcpx: Option<Arc<Tcpx>>, gpu: Option<u16>) -> Self {
        Self { tcpx, gpu, channel: None, unfinished: [0; 2], progress: Arc::default() }
    }

    fn accept_offer(&mut self, ticket: Ticket, nonce: Nonce, handle: Handle, theirs: (&str, usize)) -> Answer {
        let unsupported = |detail: String| Refusal::new(Code::NotSupported, detail);
        let tcpx = self.tcpx.as_ref().ok_or_else(|| unsupported(NOT_SELECTED.to_owned()))?;
        let driver = tcpx.driver().map_err(unsupported)?;
        let ours = (driver.plugin().name(), PIECE_BYTES);
        if theirs != ours {
            let [ours, theirs] = [ours, theirs].map(|(name, bytes)| format!("{name} with pieces of {bytes} bytes"));
            return Err(unsupported(format!("it uses {ours}, not {theirs}; install the same plugin on both machines")));
        }
        if self.channel.is_some() {
            return Err(Refusal::new(Code::BadFrame, "this connection has a network plugin already"));
        }
        self.progress.lock_unpoisoned().waiting = Some((ticket, None));
        let (progress, server) = (Arc::clone(&self.progress), tcpx.server.clone());
        let channel = driver.listen(self.gpu, nonce, move |event| {
            let answer = progress.lock_unpoisoned().record(event);
            if let (Some((ticket, answer)), Some(server)) = (answer, server.upgrade()) {
                server.answer(ticket, answer);
            }
        });
        self.channel.insert(channel).connect(handle);
        Ok(None)
    }

    fn start(
        &mut self,
        direction: Direction,
        length: usize,
        admit: impl FnOnce() -> Result<Admitted, Refusal>,
    ) -> Answer {
        let channel = self.channel.as_ref().ok_or_else(|| Refusal::new(Code::BadFrame, "no plugin was offered"))?;
        self.progress.lock_unpoisoned().failure.clone().map_or(Ok(()), Err)?;
        if self.unfinished[direction as usize] == UNFINISHED_MAX {
            return Err(Refusal::new(Code::Busy, format!("{UNFINISHED_MAX} transfers are unfinished; finish some")));
        }
        channel.transfer(direction, Arc::new(Advertised(admit()?)), length);
        self.unfinished[direction as usize] += 1;
        Ok(Some(Vec::new()))
    }

    fn finish(&mut self, direction: Direction, ticket: Ticket) -> Answer {
        let unfinished = &mut self.unfinished[direction as usize];
        *unfinished =
            unfinished.checked_sub(1).ok_or_else(|| Refusal::new(Code::BadFrame, "no transfer was started"))?;
        let mut progress = self.progress.lock_unpoisoned();
        progress.failure.clone().map_or(Ok(()), Err)?;
        if progress.moved[direction as usize] == 0 {
            progress.waiting = Some((ticket, Some(direction)));
            return Ok(None);
        }
        progress.moved[direction as usize] -= 1;
        Ok(Some(Vec::new()))
    }
}

impl SideChannel for ServedChannel {
    fn take(&mut self, message: &[u8], ticket: Ticket, admit: Admit<'_>) -> Answer {
        let direction = |is_write| if is_write { Direction::Receive } else { Direction::Send };
        match PluginRequest::decode(message)? {
            PluginRequest::Offer { nonce, handle, piece_bytes, name } => {
                self.accept_offer(ticket, nonce, *handle, (&name, piece_bytes as usize))
            }
            PluginRequest::Start { is_write, handle, ranges } => {
                let length = ranges.iter().map(|range| range.length as usize).sum();
                self.start(direction(is_write), length, || admit(is_write, handle, &ranges))
            }
            PluginRequest::Finish { is_write } => self.finish(direction(is_write), ticket),
        }
    }

    fn is_busy(&self) -> bool {
        self.unfinished != [0; 2] || self.progress.lock_unpoisoned().waiting.is_some()
    }
}

/// The ranges of one transfer. The right to them is checked again for every piece.
struct Advertised(Admitted);

impl Memory for Advertised {
    fn lend(
        &self,
        bytes: std::ops::Range<usize>,
        copy: &mut dyn FnMut(&[Span]) -> Result<(), PluginError>,
    ) -> Result<(), PluginError> {
        let copied =
            self.0.access(|spans| copy(&weft_transport::parts(spans, bytes.start, bytes.end).collect::<Spans>()));
        copied.map_err(|refusal| PluginError(refusal.detail))?
    }
}
