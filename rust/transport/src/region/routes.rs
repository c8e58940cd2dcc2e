//! The layouts that a page channel reads in.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::region::homes::Homes;
use crate::region::replicas::{InUse, Placements};
use crate::region::router::Router;

/// One layout of a window. Reads hold it while they are pending.
pub(crate) struct Route {
    pub homes: Arc<Homes>,
    pub router: Arc<dyn Router>,
    /// Whether the coordinator replaces lenders that fail, so that a newer layout is worth waiting for.
    pub may_be_replaced: bool,
    /// Tells the coordinator that reads still use this layout.
    pub _in_use: Option<InUse>,
}

/// The layouts of a window over time.
pub(crate) trait Routes: Send {
    /// The newest one.
    fn current(&self) -> Route;
}

/// A layout that never changes.
impl Routes for (Arc<Homes>, Arc<dyn Router>) {
    fn current(&self) -> Route {
        Route { homes: Arc::clone(&self.0), router: Arc::clone(&self.1), may_be_replaced: false, _in_use: None }
    }
}

impl Routes for Arc<Placements> {
    fn current(&self) -> Route {
        let in_use = self.enter();
        let (homes, router) = (Arc::clone(&in_use.0.homes), Arc::clone(&in_use.0.router));
        Route { homes, router, may_be_replaced: self.is_replicated.load(Ordering::Relaxed), _in_use: Some(in_use) }
    }
}
