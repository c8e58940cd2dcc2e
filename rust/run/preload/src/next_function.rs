//! A function that this library wraps, looked up once.

use std::ffi::{CStr, c_void};
use std::marker::PhantomData;
use std::sync::atomic::{AtomicPtr, Ordering};

/// The function of type `F` that a program without this library would call. It has no lock, which a fork could leave held.
pub struct NextFunction<F> {
    name: &'static CStr,
    address: AtomicPtr<c_void>,
    signature: PhantomData<F>,
}

impl<F: Copy> NextFunction<F> {
    pub const fn new(name: &'static CStr) -> Self {
        Self { name, address: AtomicPtr::new(std::ptr::null_mut()), signature: PhantomData }
    }

    /// The first call takes the loader's lock.
    pub fn get(&self) -> F {
        const { assert!(size_of::<F>() == size_of::<*mut c_void>()) };
        if self.address.load(Ordering::Relaxed).is_null() {
            self.address.store(crate::next_function(self.name), Ordering::Relaxed);
        }
        // SAFETY: it is the address of the function with this name, and `F` is its type.
        unsafe { std::mem::transmute_copy(&self.address.load(Ordering::Relaxed)) }
    }
}
