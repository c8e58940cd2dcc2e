//! The functions that a program without this library would call.
//!
//! All are looked up before the program's own code. `dlsym` takes the loader's lock, which another thread may hold while it waits
//! for the caller. It is also unsafe in a signal handler, and clears the error that `dlerror` would return.

use std::ffi::{CStr, c_char, c_int, c_ulong, c_void};
use std::marker::PhantomData;
use std::sync::atomic::{AtomicPtr, Ordering};

use libc::{locale_t, off_t, pid_t, pthread_attr_t, pthread_t, size_t, ssize_t, termios, winsize};

/// The body of a thread in C.
pub type Body = extern "C-unwind" fn(*mut c_void) -> *mut c_void;
pub type ForkHandler = Option<unsafe extern "C" fn()>;
/// The arguments or the environment of a program.
pub type Texts = *const *const c_char;
/// It is only jumped to.
type Variadic = extern "C" fn() -> c_int;
type Execute = unsafe extern "C" fn(*const c_char, Texts, Texts) -> c_int;
type Spawn = unsafe extern "C" fn(*mut pid_t, *const c_char, *const c_void, *const c_void, Texts, Texts) -> c_int;
/// `pread` and `pwrite`. Both are cancellation points, so they may unwind.
pub type AtOffset = unsafe extern "C-unwind" fn(c_int, *mut c_void, size_t, off_t) -> ssize_t;

/// A function of type `F`. It has no lock, which a fork could leave held.
#[repr(transparent)]
pub struct NextFunction<F> {
    address: AtomicPtr<c_void>,
    signature: PhantomData<F>,
}

macro_rules! functions {
    ($($static:ident $name:literal: $signature:ty;)*) => {
        $(pub static $static: NextFunction<$signature> = NextFunction::new();)*
        static ALL: &[(&CStr, &AtomicPtr<c_void>)] = &[$(($name, &$static.address)),*];
    };
}

functions! {
    BRK c"brk": unsafe extern "C" fn(*mut c_void) -> c_int;
    DAEMON c"daemon": extern "C" fn(c_int, c_int) -> c_int;
    DLOPEN c"dlopen": unsafe extern "C" fn(*const c_char, c_int) -> *mut c_void;
    EXECL c"execl": Variadic;
    EXECLE c"execle": Variadic;
    EXECLP c"execlp": Variadic;
    EXECV c"execv": unsafe extern "C" fn(*const c_char, Texts) -> c_int;
    EXECVE c"execve": Execute;
    EXECVEAT c"execveat": unsafe extern "C" fn(c_int, *const c_char, Texts, Texts, c_int) -> c_int;
    EXECVP c"execvp": unsafe extern "C" fn(*const c_char, Texts) -> c_int;
    EXECVPE c"execvpe": Execute;
    FEXECVE c"fexecve": unsafe extern "C" fn(c_int, Texts, Texts) -> c_int;
    FORK c"fork": extern "C" fn() -> pid_t;
    FORK_WITHOUT_HANDLERS c"_Fork": extern "C" fn() -> pid_t;
    FORKPTY c"forkpty": unsafe extern "C" fn(*mut c_int, *mut c_char, *const termios, *const winsize) -> pid_t;
    GETENV c"getenv": unsafe extern "C" fn(*const c_char) -> *mut c_char;
    IOCTL c"ioctl": unsafe extern "C" fn(c_int, c_ulong, *mut c_void) -> c_int;
    MALLOC_USABLE_SIZE c"malloc_usable_size": unsafe extern "C" fn(*mut c_void) -> size_t;
    NEWLOCALE c"newlocale": unsafe extern "C" fn(c_int, *const c_char, locale_t) -> locale_t;
    POPEN c"popen": unsafe extern "C-unwind" fn(*const c_char, *const c_char) -> *mut libc::FILE;
    POSIX_SPAWN c"posix_spawn": Spawn;
    POSIX_SPAWNP c"posix_spawnp": Spawn;
    PRCTL c"prctl": unsafe extern "C" fn(c_int, c_ulong, c_ulong, c_ulong, c_ulong) -> c_int;
    PREAD c"pread64": AtOffset;
    PTHREAD_CREATE c"pthread_create": unsafe extern "C" fn(*mut pthread_t, *const pthread_attr_t, Body, *mut c_void) -> c_int;
    PWRITE c"pwrite64": AtOffset;
    REGISTER_ATFORK c"__register_atfork": unsafe extern "C" fn(ForkHandler, ForkHandler, ForkHandler, *mut c_void) -> c_int;
    SETLOCALE c"setlocale": unsafe extern "C" fn(c_int, *const c_char) -> *mut c_char;
    SETNS c"setns": extern "C" fn(c_int, c_int) -> c_int;
    SYSTEM c"system": unsafe extern "C-unwind" fn(*const c_char) -> c_int;
    THRD_CREATE c"thrd_create": unsafe extern "C" fn(*mut pthread_t, Body, *mut c_void) -> c_int;
    UNSHARE c"unshare": extern "C" fn(c_int) -> c_int;
    VFORK c"vfork": Variadic;
}

impl<F: Copy> NextFunction<F> {
    const fn new() -> Self {
        Self { address: AtomicPtr::new(std::ptr::null_mut()), signature: PhantomData }
    }

    /// `None` before the start, and if the C library lacks it.
    pub fn if_found(&self) -> Option<F> {
        (!self.address.load(Ordering::Relaxed).is_null()).then(|| self.get())
    }

    /// Looks it up if an earlier library's constructor calls it, or if it is in a library that was loaded later.
    pub fn get(&self) -> F {
        const { assert!(size_of::<F>() == size_of::<*mut c_void>()) };
        if self.address.load(Ordering::Relaxed).is_null() {
            let (name, _) = ALL.iter().find(|(_, it)| std::ptr::eq(*it, &self.address)).expect("it is in the table");
            assert!(look_up(name, &self.address), "the C library has {name:?}");
        }
        // SAFETY: it is the address of the function with this name, and `F` is its type.
        unsafe { std::mem::transmute_copy(&self.address.load(Ordering::Relaxed)) }
    }
}

/// Called before the program's own code.
pub fn look_up_all() {
    if ALL.iter().filter(|(name, address)| !look_up(name, address)).count() > 0 {
        // SAFETY: this has no conditions. Older C libraries lack some, and the program must not find that error.
        unsafe { libc::dlerror() };
    }
}

fn look_up(name: &CStr, address: &AtomicPtr<c_void>) -> bool {
    // Before glibc 2.36, `dlsym` finds the oldest version, which gives a file that is no program to the shell.
    let has_versions = cfg!(target_arch = "x86_64") && name.to_bytes().starts_with(b"posix_spawn");
    // SAFETY: the names end with a zero.
    let found = unsafe {
        let found = libc::dlsym(libc::RTLD_NEXT, name.as_ptr());
        let in_version = |version: &CStr| libc::dlvsym(libc::RTLD_NEXT, name.as_ptr(), version.as_ptr());
        if has_versions && found == in_version(c"GLIBC_2.2.5") { in_version(c"GLIBC_2.15") } else { found }
    };
    address.store(found, Ordering::Relaxed);
    !found.is_null()
}
