//! Why a page or an operation on a window failed, in the words that people read. (A touch cannot return an error and
//! raises SIGBUS instead; see [`crate::lost_pages`].)

use std::fmt;
use std::io;

use weft_page_io::FetchError;

use crate::announcer::AWAIT_OR_REMOVE;

/// The remedy for all that needs a userfaultfd.
pub(crate) const ALLOW_USERFAULTFD: &str =
    "enable userfaultfd, in a container with `--device /dev/userfaultfd` (see `weft doctor`)";

/// The way out for a program that cannot be coherent.
pub(crate) const OTHER_MODES: &str = "give up coherence with sharing=\"first-touch\" or \"off\" (WEFT_PAGER_SHARING)";

/// A page that could not be had from its home node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageUnavailable {
    /// The region's name.
    pub region: String,
    /// The offset of the page's first byte in the region.
    pub offset: u64,
    /// The page's home node.
    pub node: String,
    /// A stable code, from the list that all native errors share.
    pub code: &'static str,
    /// What happened, worded as the end of a sentence.
    pub reason: String,
    /// Whether a later retry may succeed.
    pub temporary: bool,
}

impl fmt::Display for PageUnavailable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { region, offset, node, reason, .. } = self;
        write!(formatter, "page unavailable: region {region} offset {offset:#x} node {node}: {reason}")
    }
}

/// Why an operation on a window failed.
#[derive(Debug)]
pub enum PagerError {
    /// This process may not open a userfaultfd.
    NoPrivilege {
        /// What was refused, and what would allow it.
        detail: String,
    },
    /// This kernel lacks something the window needs.
    NotSupported {
        /// What it lacks.
        detail: String,
    },
    /// An argument is invalid.
    BadArgument {
        /// What is wrong with it.
        detail: String,
    },
    /// The range exceeds the window.
    OutOfRange {
        /// First byte of the range.
        offset: u64,
        /// Length of the range in bytes.
        len: u64,
        /// Size of the window in bytes.
        window: u64,
    },
    /// A write to a read-only window.
    ReadOnly,
    /// The window is closed.
    Closed,
    /// A page could not be had from its home node.
    Unavailable(Box<PageUnavailable>),
    /// Some home nodes did not take their pages. Those pages stay dirty and the next flush sends them again; all others
    /// are written home.
    NotFlushed {
        /// Bytes that were written home.
        flushed: u64,
        /// Bytes that were not.
        unsent: u64,
        /// One error for each home node that failed; at least one.
        errors: Vec<FetchError>,
    },
    /// An operation did not end by its deadline.
    TimedOut {
        /// What was waited for.
        what: &'static str,
    },
    /// Members of the shared range have not responded in time.
    Unanswered {
        /// Their numbers.
        nodes: String,
        /// What is known of the cause.
        cause: String,
    },
    /// A stopping pager has given up handing its pages over, for this reason.
    NotHandedOver(Box<Self>),
    /// The pager is no longer a member of its range.
    NotMember,
    /// A system call failed unexpectedly.
    System {
        /// What was attempted.
        what: &'static str,
        /// The kernel's error.
        error: io::Error,
    },
}

impl PagerError {
    /// The stable code of this error, from the list that all native errors share.
    pub fn code(&self) -> &'static str {
        match self {
            Self::NoPrivilege { .. } => "no_privilege",
            Self::NotSupported { .. } => "not_supported",
            Self::BadArgument { .. } => "bad_argument",
            Self::OutOfRange { .. } => "out_of_range",
            Self::ReadOnly => "read_only",
            Self::Closed | Self::NotMember => "closed",
            Self::Unavailable(_) => "page_unavailable",
            Self::NotFlushed { errors, .. } => errors[0].code,
            Self::TimedOut { .. } | Self::Unanswered { .. } | Self::NotHandedOver(_) => "timed_out",
            Self::System { .. } => "internal",
        }
    }

    /// The kernel's pages have `bytes`, which are too many.
    pub(crate) fn page_size(bytes: usize) -> Self {
        let detail = format!(
            "this kernel has {} KiB pages, and Weft needs 4 KiB: boot a kernel with 4 KiB pages (on a Raspberry Pi 5, \
             put kernel=kernel8.img in config.txt)",
            bytes >> 10
        );
        Self::NotSupported { detail }
    }

    /// The page map could not be opened.
    pub(crate) fn page_map(error: io::Error) -> Self {
        if error.kind() != io::ErrorKind::PermissionDenied {
            return Self::System { what: "open the page map", error };
        }
        let detail = "this process cannot read /proc/self/pagemap because it changed its user: start it as that \
             user, or call prctl(PR_SET_DUMPABLE, 1) after the change";
        Self::NoPrivilege { detail: detail.to_owned() }
    }

    /// This kernel has no safe way to evict written pages.
    pub(crate) fn cannot_evict(cause: String) -> Self {
        Self::NotSupported {
            detail: format!("written pages cannot be evicted: {cause}; use Linux 5.10 or newer, with its updates"),
        }
    }

    /// This process may not open a userfaultfd.
    pub(crate) fn no_userfaultfd() -> Self {
        Self::NoPrivilege { detail: format!("this process has no permission to use userfaultfd; {ALLOW_USERFAULTFD}") }
    }

    /// The program's own memory cannot be paged by signals.
    pub(crate) fn unprotectable(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidInput => Self::BadArgument {
                detail: "the memory must be mapped and anonymous, writable, and not served by another pager; a pager cannot \
                         serve a file mapping".to_owned(),
            },
            io::ErrorKind::Unsupported => Self::NotSupported {
                detail: format!(
                    "this kernel restricts writes to /proc/self/mem, which paging private memory without userfaultfd needs; \
                     pass a MAP_SHARED mapping, or {ALLOW_USERFAULTFD}"
                ),
            },
            _ => Self::System { what: "register the window", error },
        }
    }

    pub(crate) fn no_thread(error: io::Error) -> Self {
        Self::System { what: "start a pager thread", error }
    }

    pub(crate) fn system(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::System { what, error }
    }
}

impl fmt::Display for PagerError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoPrivilege { detail } | Self::NotSupported { detail } | Self::BadArgument { detail } => {
                formatter.write_str(detail)
            }
            Self::OutOfRange { offset, len, window } => {
                write!(formatter, "{len} bytes at offset {offset} are outside a window of {window} bytes")
            }
            Self::ReadOnly => formatter.write_str("the window is attached for reading only"),
            Self::Closed => formatter.write_str("the window is closed"),
            Self::Unavailable(page) => page.fmt(formatter),
            Self::NotFlushed { flushed, unsent, errors } => {
                write!(formatter, "{unsent} written bytes did not reach their lenders ({flushed} did)")?;
                errors
                    .iter()
                    .zip([": ", "; "].into_iter().chain(std::iter::repeat("; ")))
                    .try_for_each(|(error, before)| write!(formatter, "{before}{error}"))
            }
            Self::TimedOut { what } => write!(formatter, "{what} timed out"),
            Self::Unanswered { nodes, cause } => {
                write!(formatter, "the shared range waits for node {nodes}: {cause}. {AWAIT_OR_REMOVE}")
            }
            Self::NotHandedOver(cause) => {
                write!(formatter, "the pager has stopped without handing all its pages over: {cause}")
            }
            Self::NotMember => {
                formatter.write_str("this pager has left its range, or its node was removed or restarted")
            }
            Self::System { what, error } => write!(formatter, "{what}: {error}"),
        }
    }
}

impl std::error::Error for PagerError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::NotFlushed { errors, .. } => Some(&errors[0]),
            Self::System { error, .. } => Some(error),
            _ => None,
        }
    }
}

/// Why a touch of memory fails that `mremap` has added to a window.
pub(crate) fn outside_region(address: u64) -> String {
    format!("the address {address:#x} was added to the window by mremap and maps no part of the region")
}
