//! Collects the lenders that refuse writes, so that their replicas can be given up.

use std::sync::Mutex;

use weft_sys::lock::MutexExt;

use crate::FetchError;

/// The lenders that took no pages since they were last asked for.
#[derive(Default)]
pub struct RefusingLenders(Mutex<Vec<String>>);

impl RefusingLenders {
    /// Notes the lenders of these errors. Every lender refuses an expired grant, and takes the pages once it is renewed.
    pub fn note(&self, errors: &[FetchError]) {
        let mut refusing = self.0.lock_unpoisoned();
        for error in errors.iter().filter(|error| error.code != "grant_expired") {
            if !refusing.contains(&error.node) {
                refusing.push(error.node.clone());
            }
        }
    }

    /// The lenders noted since the last call.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock_unpoisoned())
    }
}
