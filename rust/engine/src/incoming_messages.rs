//! Handles control messages from peers where they arrive: on the thread that serves the peer, so nothing here may
//! block.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock};

use weft_sys::lock::MutexExt;
use weft_transport::{Message, MessageSink, SideChannel};
use weft_wire::{Advert, Code, ControlMessage, Greeting, Refusal};

use crate::accept_queue::{AcceptQueue, Incoming};
use crate::incoming_notifications::{NoticePart, Notices};
use crate::link::tcpx::{ServedChannel, Tcpx};
use crate::progress::posted_receives::PeerKey;
use crate::progress::tag_matching::{Action, Credit, Matching, peer_key};
use crate::progress::{Command, Mailbox};

/// Most links for which the last message number is remembered, to recognise repetitions.
const WRITERS_MAX: usize = 65_536;

/// The topic by which a peer names its GPU and the one that it expects here, separated by a zero byte. A peer
/// that expects none only asks.
pub(crate) const TOPIC_GPU: u64 = 0x5745_5010;

#[derive(Default)]
struct LastNumbers {
    last: HashMap<u64, u64>,
    order: VecDeque<u64>,
}

/// Answers a message at once, without blocking.
pub type Answerer = Box<dyn Fn(&[u8]) -> Result<Vec<u8>, Refusal> + Send + Sync>;

/// Receives control messages.
pub struct Router {
    own: Mutex<Greeting>,
    /// The number of the GPU whose memory this endpoint shares; empty if it names none. The flag says whether peers
    /// that expect another one are refused.
    gpu: Mutex<(String, bool)>,
    mailbox: Arc<Mailbox>,
    matching: Arc<Matching>,
    notices: Arc<Notices>,
    heard: Mutex<LastNumbers>,
    /// Whether other messages, which are not for the engine, go to the server's inbox; they are refused otherwise.
    shares: bool,
    /// Peers that connected here and were not accepted yet.
    pub incoming: AcceptQueue,
    /// A topic of the endpoint's user, and what answers it.
    pub answerer: OnceLock<(u64, Answerer)>,
    /// Set if the endpoint uses the transport `tcpx`.
    pub(crate) tcpx: OnceLock<Arc<Tcpx>>,
}

impl Router {
    pub fn new(mailbox: Arc<Mailbox>, matching: Arc<Matching>, notices: Arc<Notices>, shares: bool) -> Self {
        Self {
            own: Mutex::default(),
            gpu: Mutex::default(),
            mailbox,
            matching,
            notices,
            heard: Mutex::default(),
            shares,
            incoming: AcceptQueue::default(),
            answerer: OnceLock::new(),
            tcpx: OnceLock::new(),
        }
    }

    /// Sets the greeting for peers.
    pub fn set_greeting(&self, greeting: Greeting) {
        *self.own.lock_unpoisoned() = greeting;
    }

    /// The greeting for peers.
    pub fn greeting(&self) -> Greeting {
        self.own.lock_unpoisoned().clone()
    }

    /// Sets the GPU that peers may expect here.
    pub fn set_gpu(&self, number: &str, is_checked: bool) {
        *self.gpu.lock_unpoisoned() = (number.to_owned(), is_checked);
    }

    /// The GPU that this endpoint names.
    pub fn gpu(&self) -> Option<u16> {
        self.gpu.lock_unpoisoned().0.parse().ok()
    }

    /// Compares the GPUs that two endpoints name. An endpoint that names none accepts every expectation.
    fn check_gpu(&self, question: &[u8]) -> Result<Vec<u8>, Refusal> {
        let mut names = question.split(|byte| *byte == 0).map(|name| String::from_utf8_lossy(name));
        let (theirs, expected) = (names.next().unwrap_or_default(), names.next().unwrap_or_default());
        if !theirs.is_empty() && theirs.parse::<u16>().is_err() {
            return Err(Refusal::new(Code::OutOfRange, format!("{theirs:?} is not the number of a GPU")));
        }
        let (own, is_checked) = self.gpu.lock_unpoisoned().clone();
        if is_checked && !own.is_empty() && !expected.is_empty() && own != expected {
            let detail = format!("this endpoint shares GPU {own}, not GPU {expected}; connect by its current metadata");
            return Err(Refusal::new(Code::OutOfRange, detail));
        }
        Ok(own.into_bytes())
    }

    fn greeted(&self, peer: PeerKey, greeting: Greeting) -> Vec<u8> {
        // Port 0 answers a connection that this side made.
        if greeting.port != 0 {
            self.incoming.add(Incoming { peer, greeting });
        }
        ControlMessage::Greet(self.greeting()).encode(0, 0)
    }

    fn carry_out(&self, actions: Vec<Action>) {
        actions.into_iter().for_each(|action| self.mailbox.put(Command::Act(action)));
    }

    /// Carries out one control message. The message counts as received only if this succeeds.
    fn handle(&self, peer: &PeerKey, writer: u64, control: ControlMessage) -> Result<(), Refusal> {
        match control {
            ControlMessage::Greet(_) => Ok(()),
            ControlMessage::Posted { receive, tag, advert } => {
                let advert = Advert::decode(&advert)
                    .map_err(|cause| Refusal::new(Code::BadFrame, format!("a receive without its advert: {cause}")))?;
                self.carry_out(self.matching.credit(peer, tag, Credit::new(receive, advert))?);
                Ok(())
            }
            ControlMessage::Landed { receive, length } => {
                // Remove it here, so that the receive is either completed or withdrawn, and the sender knows which.
                let Some(receive) = self.matching.take_receive(receive, Some(peer)) else {
                    return Err(Refusal::new(Code::ExtentLost, "this receive was cancelled"));
                };
                self.mailbox.put(Command::Landed { receive, length });
                Ok(())
            }
            ControlMessage::Withdrawn { receive } => {
                self.carry_out(self.matching.withdrawn(peer, receive));
                Ok(())
            }
            ControlMessage::Notice { part, parts, total, name, bytes } => {
                let part = NoticePart { sender: &peer.0, writer, part, parts, total };
                self.notices.put(part, name, bytes)
            }
            ControlMessage::Spoiled { receive } => {
                if self.matching.find_receive(receive).is_some_and(|found| peer_key(&found.link) == *peer) {
                    self.mailbox.put(Command::Renew(receive));
                }
                Ok(())
            }
            ControlMessage::Unfinished => {
                self.notices.give_up(writer);
                Ok(())
            }
        }
    }
}

impl MessageSink for Router {
    fn takes(&self, topic: u64) -> bool {
        !self.shares
            || ControlMessage::is_topic(topic)
            || topic == TOPIC_GPU
            || self.answerer.get().is_some_and(|(own, _)| *own == topic)
    }

    fn side_channel(&self) -> Option<Box<dyn SideChannel>> {
        Some(Box::new(ServedChannel::new(self.tcpx.get().cloned(), self.gpu())))
    }

    fn take(&self, message: Message) -> Result<Vec<u8>, Refusal> {
        if message.topic == TOPIC_GPU {
            return self.check_gpu(&message.payload);
        }
        if let Some((_, answer)) = self.answerer.get().filter(|(topic, _)| *topic == message.topic) {
            return answer(&message.payload);
        }
        let (control, writer, sequence) = ControlMessage::decode(message.topic, &message.payload)?;
        let peer = (message.sender, message.incarnation);
        if let ControlMessage::Greet(greeting) = control {
            return Ok(self.greeted(peer, greeting));
        }
        let mut heard = self.heard.lock_unpoisoned();
        if heard.last.get(&writer).is_some_and(|last| *last >= sequence) {
            // It was handled before; only the answer was lost.
            return Ok(Vec::new());
        }
        // Keep the lock: a repetition over another connection must wait until this one is accepted or refused.
        self.handle(&peer, writer, control)?;
        if heard.last.insert(writer, sequence).is_none() {
            if heard.order.len() == WRITERS_MAX
                && let Some(oldest) = heard.order.pop_front()
            {
                heard.last.remove(&oldest);
            }
            heard.order.push_back(writer);
        }
        Ok(Vec::new())
    }
}
