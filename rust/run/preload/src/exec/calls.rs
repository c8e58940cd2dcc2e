//! The functions that run another program. In the C library, they call each other past this one.

use std::arch::naked_asm;
use std::ffi::{c_char, c_int, c_void};

use libc::{AT_FDCWD, pid_t};

use super::environment::with_adjusted;
use super::target::Target;
use crate::next_function::{EXECVE, EXECVPE, FEXECVE, POSIX_SPAWN, POSIX_SPAWNP, Texts};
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
    let start = |it: Texts| unsafe { libc::syscall(libc::SYS_execveat, folder, path, arguments, it, flags) } as c_int;
    with_adjusted(target, Environment(given), start)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn execv(path: *const c_char, arguments: Texts) -> c_int {
    // SAFETY: as above.
    unsafe { execve(path, arguments, Environment::of_process().0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn execvp(name: *const c_char, arguments: Texts) -> c_int {
    // SAFETY: as above.
    unsafe { execvpe(name, arguments, Environment::of_process().0) }
}

/// For `execle`, whose environment follows the null pointer after the arguments.
unsafe extern "C" fn execv_with_environment(path: *const c_char, arguments: Texts) -> c_int {
    let count = Environment(arguments).entries().count();
    // SAFETY: as above.
    unsafe { execve(path, arguments, arguments.add(count + 1).read().cast()) }
}

/// Stable Rust has no variadic functions. These store the argument registers below the arguments on the stack, as one array.
macro_rules! with_listed_arguments {
    ($($name:ident => $function:ident),*) => {$(
        #[unsafe(no_mangle)]
        #[unsafe(naked)]
        unsafe extern "C" fn $name(path: *const c_char, first: *const c_char) -> c_int {
            #[cfg(target_arch = "x86_64")]
            naked_asm!(
                "pop rax", "push r9", "push r8", "push rcx", "push rdx", "push rsi", "mov rsi, rsp", "push rax",
                "call {function}",
                "pop rcx", "add rsp, 40", "push rcx", "ret",
                function = sym $function,
            );
            #[cfg(target_arch = "aarch64")]
            naked_asm!(
                "stp x30, x1, [sp, #-64]!", "stp x2, x3, [sp, #16]", "stp x4, x5, [sp, #32]", "stp x6, x7, [sp, #48]",
                "add x1, sp, #8", "bl {function}",
                "ldr x30, [sp], #64", "ret",
                function = sym $function,
            );
        }
    )*};
}

with_listed_arguments!(execl => execv, execlp => execvp, execle => execv_with_environment);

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
            // SAFETY: as above.
            let start = |it| unsafe { $function.get()(child, program, actions, attributes, arguments, it) };
            with_adjusted($target(program), Environment(given), start)
        }
    )*};
}

spawning!(posix_spawn => POSIX_SPAWN, |path| Target::Path(AT_FDCWD, path); posix_spawnp => POSIX_SPAWNP, Target::Name);
