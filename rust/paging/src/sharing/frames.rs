//! What members and their manager send each other.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::page_encoding::{optional_page, page};
use super::{Bytes, Roster, Serial, Terms};

/// The unit of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packet {
    /// How many frames the sender has received in this session.
    pub received: u64,
    /// What it carries.
    pub body: Body,
}

/// The content of a [`Packet`]. Only frames are numbered, and sent again after a reconnection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Body {
    /// The first packet in each direction: who sends, on which terms, and whether it has joined the range.
    Greeting { serial: Serial, terms: Terms, has_joined: bool },
    /// The receiver is not a member any more. `terms` are the sender's, which may be the reason.
    Refusal { terms: Terms },
    /// Only the count.
    Acknowledgement,
    /// A member's frame.
    Up { frame: ToManager },
    /// A manager's frame.
    Down { frame: ToMember },
}

/// A frame from a member to its manager.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum ToManager {
    /// The first frame of a session. A member that has joined reports its copies.
    Hello { roster: Roster, report: Option<Report> },
    /// Begins a transaction for the first of the `pages`. The others are claimed too, as far as they are untouched.
    Ask { id: u64, want: Want, pages: Range<u64> },
    /// The reply to a [`Recall`], and whether the member is still a holder.
    Released { page: u64, found: Found, keeps: bool },
    /// The reply to [`ToMember::Joining`] or [`ToMember::Retiring`], with the member that it was about.
    Seen { serial: Serial },
    /// The member is about to hand its pages over.
    Leaving,
    /// It has done that.
    Left,
}

/// A frame from the manager to a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum ToMember {
    /// The member has joined, and has no implicit copy of the `touched` pages.
    Welcome { roster: Roster, touched: Vec<Range<u64>> },
    /// The member `serial` joins once all have seen this, so that the next manager knows of it.
    Joining { roster: Roster, serial: Serial },
    /// Members may have died.
    Members { roster: Roster },
    /// A member has stopped, and took no page along.
    Departed { serial: Serial },
    /// The manager is about to stop, and has sent its last page.
    Retiring,
    /// The reply to [`ToManager::Leaving`].
    Proceed,
    /// The member has to release pages.
    Recall { recall: Recall },
    /// Ends the transaction `id`.
    Answer { id: u64, answer: Answer },
    /// The member becomes the only holder of pages that a stopping or dead member cannot keep.
    Inherit { pages: Range<u64>, content: Content },
}

/// The pages of which a member has no implicit copy any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Those that it holds.
    pub held: Vec<Range<u64>>,
    /// The others.
    pub missing: Vec<Range<u64>>,
}

/// The purpose of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Want {
    /// A copy.
    Read,
    /// Write access, or a private copy of another member's first-touch page.
    Write,
    /// Write access, if the page is blank.
    Claim,
    /// Only the owner's number.
    Owner,
    /// To stop being a holder.
    HandOver,
}

/// An order to a holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recall {
    /// Several only if they are untouched.
    pub pages: Range<u64>,
    /// What becomes of its copy.
    pub action: Action,
    /// Whether the reply needs the content.
    pub wants_bytes: bool,
}

/// What a [`Recall`] does to a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Nothing.
    Inspect,
    /// Another member is about to read the page.
    Share,
    /// The member stops being a holder, unless the page was written.
    DiscardBlank,
    /// The member stops being a holder.
    Discard,
}

/// What a holder has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Found {
    /// No copy after all.
    Nothing,
    /// A page that was never written.
    Blank,
    /// The same, but a member that has died may have written its own copy.
    Doubtful,
    /// A written page, with its content if that was asked for.
    Written {
        #[serde(with = "optional_page")]
        bytes: Option<Bytes>,
    },
}

/// The content of a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Content {
    /// It was never written.
    Blank,
    /// It was.
    Written {
        #[serde(with = "page")]
        bytes: Bytes,
    },
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Answer {
    /// The member holds the pages up to `end`. It is sent `content` unless it has a copy, or refills a lost page. If a written copy of another member
    /// was recalled, `owner` is the node that owned the page.
    Granted { is_exclusive: bool, end: u64, content: Option<Content>, owner: Option<u32> },
    /// A private copy of the page of `owner`.
    Copied {
        #[serde(with = "page")]
        bytes: Bytes,
        owner: u32,
    },
    /// The member gets nothing, and this is the page's last known owner. For a fault, it means that the page is lost.
    Owner { owner: Option<u32> },
    /// No member stays that could inherit a page.
    NoHeir,
}
