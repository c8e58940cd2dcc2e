//! The owner's side: answers one connection's requests about the plugin, and lends it the advertised memory.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use weft_net_plugin::{Channel, Direction, Event, Handle, Memory, Nonce, PIECE_BYTES, PluginError};
use weft_sys::memory::{Span, Spans};
use weft_transport::{Admit, Admitted, SideChannel, Ticket};
use weft_wire::{Code, PluginRequest, Refusal};

use super::{CARRIED_MAX, NOT_SELECTED, RECEIPT, RECEIPT_REVOKED, Tcpx};

/// Most transfers whose payload or receipt is not sent yet. A send may complete here later than at the caller.
const UNFINISHED_MAX: usize = 2 * CARRIED_MAX;

type Answer = Result<Option<Vec<u8>>, Refusal>;

/// The plugin connections beside one TCP connection, which end with it.
pub struct ServedChannel {
    tcpx: Option<Arc<Tcpx>>,
    gpu: Option<u16>,
    channel: Option<Channel>,
    /// Each unfinished transfer has a clone.
    unfinished: Arc<()>,
    /// Why the channel has ended.
    failure: Arc<OnceLock<Refusal>>,
}

impl ServedChannel {
    pub fn new(tcpx: Option<Arc<Tcpx>>, gpu: Option<u16>) -> Self {
        Self { tcpx, gpu, channel: None, unfinished: Arc::default(), failure: Arc::default() }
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
        let (failure, server) = (Arc::clone(&self.failure), tcpx.server.clone());
        let channel = driver.listen(self.gpu, nonce, move |event| {
            let answer = match event {
                Event::Listening(handle) => Ok(handle.to_vec()),
                Event::Failed(error) => Err(failure.get_or_init(|| Refusal::new(Code::Internal, error.0)).clone()),
                Event::Connected { .. } | Event::Received(_) | Event::Stalled => return,
            };
            // The server drops this if the offer was answered already.
            server.upgrade().into_iter().for_each(|server| server.answer(ticket, answer.clone()));
        });
        let channel = channel.map_err(|error| Refusal::new(Code::Internal, error.0))?;
        self.channel.insert(channel).connect(handle);
        Ok(None)
    }

    /// The channel, while it works. After these refusals, the caller gives it up.
    fn channel(&self) -> Result<&Channel, Refusal> {
        self.failure.get().cloned().map_or(Ok(()), Err)?;
        self.channel.as_ref().ok_or_else(|| Refusal::new(Code::Internal, "no network plugin was offered"))
    }

    fn start(&self, is_write: bool, length: usize, admit: impl FnOnce() -> Result<Admitted, Refusal>) -> Answer {
        let channel = self.channel()?;
        if Arc::strong_count(&self.unfinished) > UNFINISHED_MAX {
            let refusal = Refusal::new(Code::Internal, format!("{UNFINISHED_MAX} transfers are unfinished"));
            return Err(self.failure.get_or_init(|| refusal).clone());
        }
        let (admitted, _unfinished) = (admit(), Arc::clone(&self.unfinished));
        let answer = admitted.as_ref().map(|_| Some(Vec::new())).map_err(Refusal::clone);
        let payload = Arc::new(Advertised {
            admitted: admitted.ok(),
            is_write,
            length,
            is_copied: false.into(),
            is_revoked: false.into(),
            _unfinished,
        });
        if is_write {
            channel.transfer(Direction::Receive, Arc::clone(&payload) as _, length);
            channel.transfer(Direction::Send, Arc::new(Receipt(payload)), RECEIPT.len());
        } else if answer.is_ok() {
            channel.transfer(Direction::Send, payload, length);
        }
        answer
    }
}

impl SideChannel for ServedChannel {
    fn take(&mut self, message: &[u8], ticket: Ticket, admit: Admit<'_>) -> Answer {
        match PluginRequest::decode(message)? {
            PluginRequest::Offer { nonce, handle, piece_bytes, name } => {
                self.accept_offer(ticket, nonce, *handle, (&name, piece_bytes as usize))
            }
            PluginRequest::Start { is_write, handle, ranges } => {
                let length = ranges.iter().map(|range| range.length as usize).sum();
                self.start(is_write, length, || admit(is_write, handle, &ranges))
            }
            PluginRequest::Check => self.channel().map(|_| Some(Vec::new())),
        }
    }

    fn is_busy(&self) -> bool {
        Arc::strong_count(&self.unfinished) > 1
    }
}

/// The ranges of one transfer. The right to them is checked again for every piece.
struct Advertised {
    /// `None` for a refused write, whose payload is dropped.
    admitted: Option<Admitted>,
    is_write: bool,
    length: usize,
    is_copied: AtomicBool,
    /// Whether a piece of an accepted write was dropped.
    is_revoked: AtomicBool,
    _unfinished: Arc<()>,
}

impl Memory for Advertised {
    fn lend(
        &self,
        bytes: Range<usize>,
        copy: &mut dyn FnMut(&[Span]) -> Result<(), PluginError>,
    ) -> Result<(), PluginError> {
        if let Some(admitted) = &self.admitted {
            let copied =
                admitted.access(|spans| copy(&weft_transport::parts(spans, bytes.start, bytes.end).collect::<Spans>()));
            match copied {
                Ok(copied) => copied?,
                Err(_) if self.is_write => self.is_revoked.store(true, Ordering::Relaxed),
                // A read has no receipt, so only the end of the channel can stop it.
                Err(refusal) => return Err(PluginError(refusal.detail)),
            }
        }
        self.is_copied.store(bytes.end == self.length, Ordering::Relaxed);
        Ok(())
    }
}

/// Keeps its place among the payloads of reads, so that both ends know the order, and waits there for its write.
struct Receipt(Arc<Advertised>);

impl Memory for Receipt {
    fn lend(
        &self,
        _: Range<usize>,
        copy: &mut dyn FnMut(&[Span]) -> Result<(), PluginError>,
    ) -> Result<(), PluginError> {
        copy(&[Span::of_const(if self.0.is_revoked.load(Ordering::Relaxed) { &RECEIPT_REVOKED } else { &RECEIPT })])
    }

    fn is_ready(&self) -> bool {
        self.0.is_copied.load(Ordering::Relaxed)
    }
}
