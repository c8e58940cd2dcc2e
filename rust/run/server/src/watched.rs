//! A descriptor that the event loop watches until it is dropped.

use std::io;
use std::ops::Deref;
use std::os::fd::AsFd;

use weft_page_io::{Reactor, Watch};
use weft_sys::readiness::Interest;

pub struct Watched<T: AsFd> {
    file: T,
    watch: Option<Watch>,
}

impl<T: AsFd> Watched<T> {
    pub fn new(file: T, reactor: &mut Reactor) -> io::Result<Self> {
        Ok(Self { watch: Some(reactor.watch(file.as_fd(), Interest::READ)?), file })
    }

    /// Whether the last wait found it readable or closed.
    pub fn is_ready(&self, reactor: &Reactor) -> bool {
        self.watch.as_ref().is_some_and(|watch| reactor.is_ready(watch))
    }

    /// While it is paused, being readable ends no wait.
    pub fn set_paused(&mut self, is_paused: bool) {
        if let Some(watch) = &mut self.watch {
            watch
                .set(self.file.as_fd(), if is_paused { Interest::NONE } else { Interest::READ })
                .expect("it is watched");
        }
    }
}

impl<T: AsFd> Deref for Watched<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.file
    }
}

impl<T: AsFd> Drop for Watched<T> {
    fn drop(&mut self) {
        self.watch.take().into_iter().for_each(|watch| watch.end(self.file.as_fd()));
    }
}
