//! The error of an operation on an array.

use crate::LenderError;

/// Why an operation failed. A write may have been carried out in part.
#[derive(Debug)]
pub enum ArrayError {
    /// The selection has fewer bytes than the buffer, or names some outside the region.
    OutOfRange,
    /// The caller has stopped it.
    Stopped,
    /// A lender of this extent refused a request, or did not answer.
    Lender {
        /// The extent's index.
        extent: u32,
        /// The lender, and its error.
        cause: LenderError,
    },
}
