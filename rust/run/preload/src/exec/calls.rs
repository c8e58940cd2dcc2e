//! The functions that run another program. In the C library, they call each other past this one.
//!
//! Each continues in the next function of its own name if it can, because another library may wrap only that.

use std::arch::naked_asm;
use std::ffi::{c_char, c_int, c_void};

use libc::{AT_FDCWD, pid_t};

use super::environment::{if_adjusted, with_adjusted};
use super::target::Target;
use crate::job::room;
use crate::next_function::{
    EXECL, EXECLE, EXECLP, EXECV, EXECVE, EXECVEAT, EXECVP, EXECVPE, FEXECVE, POSIX_SPAWN, POSIX_SPAWNP, Texts, VFORK,
};
use crate::runtime::variables::Environment;

#[unsafe(no_mangle)]
unsafe extern "C" fn execve(path: *const c_char, arguments: Texts, given: Texts) -> c_int {
    // SAFETY: the caller's promise, here and below.
    with_adjusted(Target::Path(AT_FDCWD, path), Environment(given), |it| unsafe { EXECVE.get()(path, arguments, it) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn execvpe(name: *const c_char, arguments: Texts, given: Texts) -> c_int {
    // SAFETY: as above.
    with_adjusted(Target::Name(name), Environment(given), |it| unsafe { EXECVPE.get()(name, arguments, it) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fexecve(file: c_int, arguments: Texts, given: Texts) -> c_int {
    // SAFETY: as above.
    let start = |it| unsafe { FEXECVE.get()(file, arguments, it) };
    // Unlike the others, it refuses a null pointer.
    if given.is_null() { start(given) } else { with_adjusted(Target::Open(file), Environment(given), start) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn execveat(
    folder: c_int,
    path: *const c_char,
    arguments: Texts,
    given: Texts,
    flags: c_int,
) -> c_int {
    // SAFETY: as above.
    let is_open = flags & libc::AT_EMPTY_PATH != 0 && (path.is_null() || unsafe { path.read() } == 0);
    let target = if is_open { Target::Open(folder) } else { Target::Path(folder, path) };
    // SAFETY: as above. Older C libraries have no function for it.
    let start = |it: Texts| unsafe {
        match EXECVEAT.if_found() {
            Some(next) => next(folder, path, arguments, it, flags),
            None => libc::syscall(libc::SYS_execveat, folder, path, arguments, it, flags) as c_int,
        }
    };
    with_adjusted(target, Environment(given), start)
}

/// Returns the result of `execve` or `execvpe`, if the environment must be adjusted for `target`.
fn try_adjusted(target: Target, arguments: Texts, given: Environment) -> Option<c_int> {
    // SAFETY: as above.
    if_adjusted(target, given, |it| unsafe {
        match target {
            Target::Path(_, path) => EXECVE.get()(path, arguments, it),
            Target::Name(name) => EXECVPE.get()(name, arguments, it),
            Target::Open(file) => FEXECVE.get()(file, arguments, it),
        }
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn execv(path: *const c_char, arguments: Texts) -> c_int {
    let result = try_adjusted(Target::Path(AT_FDCWD, path), arguments, Environment::of_process());
    // SAFETY: as above.
    result.unwrap_or_else(|| unsafe { EXECV.get()(path, arguments) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn execvp(name: *const c_char, arguments: Texts) -> c_int {
    let result = try_adjusted(Target::Name(name), arguments, Environment::of_process());
    // SAFETY: as above.
    result.unwrap_or_else(|| unsafe { EXECVP.get()(name, arguments) })
}

/// That of `execle` follows the null pointer after the arguments.
fn environment_after(arguments: Texts) -> Environment {
    // SAFETY: as above.
    Environment(unsafe { arguments.add(Environment(arguments).entries().count() + 1).read().cast() })
}

extern "C" fn fail() -> c_int {
    -1
}

/// Stable Rust has no variadic functions. These store the argument registers below the arguments on the stack, as one array. They
/// then restore the registers, and jump to the function that `choose` has returned.
macro_rules! with_listed_arguments {
    ($($name:ident => $next:ident, $target:expr, $environment:expr;)*) => {$(
        #[unsafe(no_mangle)]
        #[unsafe(naked)]
        unsafe extern "C" fn $name(program: *const c_char, first: *const c_char) -> c_int {
            #[cfg(target_arch = "x86_64")]
            naked_asm!(
                "pop rax", "push r9", "push r8", "push rcx", "push rdx", "push rsi", "mov rsi, rsp",
                "push rax", "push rdi", "push rdi", "call {choose}", "mov r11, rax", "pop rdi", "pop rdi", "pop rax",
                "pop rsi", "pop rdx", "pop rcx", "pop r8", "pop r9", "push rax", "xor eax, eax", "jmp r11",
                choose = sym $name::choose,
            );
            #[cfg(target_arch = "aarch64")]
            naked_asm!(
                "stp x0, x1, [sp, #-64]!", "stp x2, x3, [sp, #16]", "stp x4, x5, [sp, #32]", "stp x6, x7, [sp, #48]",
                "add x1, sp, #8", "stp x29, x30, [sp, #-16]!", "bl {choose}", "mov x16, x0", "ldp x29, x30, [sp], #16",
                "ldp x2, x3, [sp, #16]", "ldp x4, x5, [sp, #32]", "ldp x6, x7, [sp, #48]", "ldp x0, x1, [sp], #64", "br x16",
                choose = sym $name::choose,
            );
        }

        mod $name {
            use super::*;

            pub extern "C" fn choose(program: *const c_char, arguments: Texts) -> extern "C" fn() -> c_int {
                try_adjusted($target(program), arguments, $environment(arguments)).map_or_else(|| $next.get(), |_| fail)
            }
        }
    )*};
}

with_listed_arguments! {
    execl => EXECL, |path| Target::Path(AT_FDCWD, path), |_| Environment::of_process();
    execlp => EXECLP, Target::Name, |_| Environment::of_process();
    execle => EXECLE, |path| Target::Path(AT_FDCWD, path), environment_after;
}

macro_rules! spawning {
    ($($name:ident => $function:ident, $target:expr);*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name(
            child: *mut pid_t,
            program: *const c_char,
            actions: *const c_void,
            attributes: *const c_void,
            arguments: Texts,
            given: Texts,
        ) -> c_int {
            room::before_spawn();
            // SAFETY: as above.
            let start = |it| unsafe { $function.get()(child, program, actions, attributes, arguments, it) };
            with_adjusted($target(program), Environment(given), start)
        }
    )*};
}

spawning!(posix_spawn => POSIX_SPAWN, |path| Target::Path(AT_FDCWD, path); posix_spawnp => POSIX_SPAWNP, Target::Name);

/// The child returns from this call first, and so would destroy a stack frame of this library.
#[unsafe(no_mangle)]
#[unsafe(naked)]
unsafe extern "C" fn vfork() -> pid_t {
    extern "C" fn prepare() -> extern "C" fn() -> c_int {
        room::before_spawn();
        VFORK.get()
    }
    #[cfg(target_arch = "x86_64")]
    naked_asm!("push rax", "call {prepare}", "pop rcx", "jmp rax", prepare = sym prepare);
    #[cfg(target_arch = "aarch64")]
    naked_asm!(
        "stp x29, x30, [sp, #-16]!", "bl {prepare}", "mov x16, x0", "ldp x29, x30, [sp], #16", "br x16",
        prepare = sym prepare,
    );
}
