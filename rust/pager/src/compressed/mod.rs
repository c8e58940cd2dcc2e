//! The compressed tier: pages that are evicted from the window stay in this process, compressed, before they go to lenders.
//!
//! ```text
//!  window ──evictor──► staging ──entering──► tier ──write_back──► lenders
//!     ▲                   └── pages for which it does not pay ──────▲ │
//!     └────────────────restoring─────────────┘                        │
//!     └────────────────────────────────── fetched ────────────────────┘
//! ```
//!
//! The tier's memory is part of the window's budget. A page is in the window or in the tier, never in both. It is *changed*
//! if its lenders do not have its content.
//!
//! The awkward questions:
//! * What if read-ahead fetches a page that is in the tier? The lender's content may be old, so it is not installed; see
//!   [`WindowState::begin_fetch`](crate::window::window_state::WindowState::begin_fetch).
//! * What does a flush do? It first sends the changed pages of the tier, which keeps them as unchanged ones. Until it ends,
//!   changed pages pass the tier by. A changed page that refaults counts as written, so the flush finds it in the window.
//! * What if the program drops or unmaps a page? The tier forgets it. What if it moves one? The tier knows no addresses.
//! * What about pinned and locked pages? They are not evicted.
//! * What about pages that are in use? Those that refault soon stay in the window for a while; see [`refaults`].
//! * What if no lender takes pages? The tier grows beyond the size that it should have, until little uncompressed memory is left.
//!   After that, pages stay in the window, which exceeds its budget.

mod incompressible;
mod records;
mod refaults;
pub(crate) mod tier;
