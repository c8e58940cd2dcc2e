//! The memory of every system call that the gate knows. Any other call ends paging.
//!
//! Arguments are counted from 0. A range may be longer than what the kernel touches, but never shorter.

use std::ffi::c_long;

use libc::*;

use crate::buffers::Buffer::{self, *};
use crate::commands::{self, Commands};

const INT: u64 = 4;
const LONG: u64 = 8;
const SIGNAL_SET: u64 = 8;
const SIGNAL_INFO: u64 = 128;
const SIGNAL_EVENT: u64 = 64;
/// `timespec`, `timeval` and `rlimit`.
const PAIR: u64 = 16;
/// Two of them, as in `itimerspec`.
const TWO_PAIRS: u64 = 32;
const STAT: u64 = 144;
const STATFS: u64 = 120;
const USAGE: u64 = 144;
const EPOLL_EVENT: u64 = 12;
const QUEUE_ATTRIBUTES: u64 = 64;
const TIMEX: u64 = 208;
/// A structure that begins with its own size.
const SIZED: u64 = 4096;
/// The kernel supports at most 8,192 CPUs, and ignores the rest of a longer set.
const CPU_SET: u64 = 1024;
#[expect(non_upper_case_globals, reason = "like the C library's names")]
const SYS_cachestat: c_long = 451;

/// What the gate knows of a call.
#[derive(Clone, Copy)]
pub enum Entry {
    Uses(&'static [Buffer]),
    /// Its memory depends on a command.
    ByCommand(Commands),
    /// It fails with this error, for which programs have a fallback.
    Refused(c_int),
    /// The kernel would follow pointers that the gate cannot. It is listed for its name.
    Opaque,
}

use Entry::{ByCommand, Opaque, Refused};

macro_rules! table {
    ($($($name:ident)|+ => $entry:tt,)*) => {
        /// The name and the entry of a call.
        #[expect(non_upper_case_globals, reason = "the C library's names")]
        pub fn find(number: c_long) -> Option<(&'static str, Entry)> {
            let (name, entry) = match number {
                $($($name => (stringify!($name), table!(@ $entry)),)+)*
                _ => return None,
            };
            Some((&name["SYS_".len()..], entry))
        }
    };
    (@ [$($buffer:expr),*]) => { Entry::Uses(&[$($buffer),*]) };
    (@ ($entry:expr)) => { $entry };
}

table! {
    // Reading and writing. `splitting` divides large transfers.
    SYS_read | SYS_write | SYS_pread64 | SYS_pwrite64 => [Bytes(1, 2)],
    SYS_readv | SYS_writev | SYS_preadv | SYS_pwritev | SYS_preadv2 | SYS_pwritev2 | SYS_vmsplice => [Vector(1, 2)],
    SYS_sendfile => [Fixed(2, LONG)],
    SYS_splice | SYS_copy_file_range => [Fixed(1, LONG), Fixed(3, LONG)],
    SYS_getdents | SYS_getdents64 => [Array(1, 2, 1)],
    SYS_getrandom => [Bytes(0, 1)],

    // Descriptors
    SYS_pipe | SYS_pipe2 => [Fixed(0, 2 * INT)],
    SYS_fstat => [Fixed(1, STAT)],
    SYS_fstatfs => [Fixed(1, STATFS)],
    SYS_cachestat => [Fixed(1, 2 * LONG), Fixed(2, 5 * LONG)],
    SYS_fcntl => (ByCommand(commands::fcntl)),
    SYS_ioctl => (ByCommand(commands::ioctl)),
    SYS_close | SYS_close_range | SYS_dup | SYS_dup2 | SYS_dup3 | SYS_lseek | SYS_flock | SYS_tee => [],
    SYS_fsync | SYS_fdatasync | SYS_sync | SYS_syncfs | SYS_sync_file_range | SYS_fadvise64 | SYS_readahead => [],
    SYS_ftruncate | SYS_fallocate | SYS_fchdir | SYS_fchmod | SYS_fchown | SYS_umask => [],
    SYS_eventfd | SYS_eventfd2 | SYS_inotify_init | SYS_inotify_init1 | SYS_inotify_rm_watch => [],

    // Paths
    SYS_open | SYS_creat | SYS_access | SYS_truncate | SYS_chdir | SYS_mkdir | SYS_rmdir | SYS_unlink => [Text(0)],
    SYS_chmod | SYS_chown | SYS_lchown | SYS_mknod | SYS_chroot | SYS_umount2 | SYS_memfd_create => [Text(0)],
    SYS_openat | SYS_faccessat | SYS_faccessat2 | SYS_mkdirat | SYS_mknodat | SYS_unlinkat => [Text(1)],
    SYS_fchmodat | SYS_fchmodat2 | SYS_fchownat | SYS_inotify_add_watch => [Text(1)],
    SYS_openat2 => [Text(1), Bytes(2, 3)],
    SYS_rename | SYS_link | SYS_symlink | SYS_pivot_root => [Text(0), Text(1)],
    SYS_renameat | SYS_renameat2 | SYS_linkat => [Text(1), Text(3)],
    SYS_symlinkat => [Text(0), Text(2)],
    SYS_stat | SYS_lstat => [Text(0), Fixed(1, STAT)],
    SYS_newfstatat => [Text(1), Fixed(2, STAT)],
    SYS_statx => [Text(1), Fixed(4, 256)],
    SYS_statfs => [Text(0), Fixed(1, STATFS)],
    SYS_readlink => [Text(0), Array(1, 2, 1)],
    SYS_readlinkat => [Text(1), Array(2, 3, 1)],
    SYS_getcwd => [Bytes(0, 1)],
    SYS_utime => [Text(0), Fixed(1, PAIR)],
    SYS_utimes => [Text(0), Fixed(1, TWO_PAIRS)],
    SYS_futimesat | SYS_utimensat => [Text(1), Fixed(2, TWO_PAIRS)],
    SYS_name_to_handle_at => [Text(1), Fixed(2, 8 + 128), Fixed(3, LONG)],
    SYS_mount => [Text(0), Text(1), Text(2), Fixed(4, 4096)],

    // Extended attributes
    SYS_setxattr | SYS_lsetxattr | SYS_getxattr | SYS_lgetxattr => [Text(0), Text(1), Bytes(2, 3)],
    SYS_fsetxattr | SYS_fgetxattr => [Text(1), Bytes(2, 3)],
    SYS_listxattr | SYS_llistxattr => [Text(0), Bytes(1, 2)],
    SYS_flistxattr => [Bytes(1, 2)],
    SYS_removexattr | SYS_lremovexattr => [Text(0), Text(1)],
    SYS_fremovexattr => [Text(1)],

    // Sockets
    SYS_socket => (ByCommand(commands::socket)),
    SYS_listen | SYS_shutdown => [],
    SYS_socketpair => [Fixed(3, 2 * INT)],
    SYS_bind | SYS_connect => [Array(1, 2, 1)],
    SYS_accept | SYS_accept4 | SYS_getsockname | SYS_getpeername => [Measured(1, 2)],
    SYS_sendto => [Bytes(1, 2), Array(4, 5, 1)],
    SYS_recvfrom => [Bytes(1, 2), Measured(4, 5)],
    SYS_sendmsg | SYS_recvmsg => [Message(1)],
    SYS_sendmmsg => [Messages(1, 2)],
    SYS_recvmmsg => [Messages(1, 2), Fixed(4, PAIR)],
    SYS_setsockopt => (ByCommand(commands::setsockopt)),
    SYS_getsockopt => (ByCommand(commands::getsockopt)),

    // Waiting
    SYS_poll => [Array(0, 1, 8)],
    SYS_ppoll => [Array(0, 1, 8), Fixed(2, PAIR), Fixed(3, SIGNAL_SET)],
    SYS_select => [Bits(1, 0), Bits(2, 0), Bits(3, 0), Fixed(4, PAIR)],
    SYS_pselect6 => [Bits(1, 0), Bits(2, 0), Bits(3, 0), Fixed(4, PAIR), Fixed(5, PAIR), Pointer(5, SIGNAL_SET)],
    SYS_epoll_create | SYS_epoll_create1 | SYS_pause | SYS_sched_yield | SYS_membarrier | SYS_restart_syscall => [],
    SYS_epoll_ctl => [Fixed(3, EPOLL_EVENT)],
    SYS_epoll_wait => [Array(1, 2, EPOLL_EVENT)],
    SYS_epoll_pwait => [Array(1, 2, EPOLL_EVENT), Fixed(4, SIGNAL_SET)],
    SYS_epoll_pwait2 => [Array(1, 2, EPOLL_EVENT), Fixed(3, PAIR), Fixed(4, SIGNAL_SET)],
    SYS_futex => (ByCommand(commands::futex)),

    // Time
    SYS_nanosleep => [Fixed(0, PAIR), Fixed(1, PAIR)],
    SYS_clock_nanosleep => [Fixed(2, PAIR), Fixed(3, PAIR)],
    SYS_time => [Fixed(0, LONG)],
    SYS_times => [Fixed(0, 4 * LONG)],
    SYS_gettimeofday => [Fixed(0, PAIR), Fixed(1, 2 * INT)],
    SYS_clock_gettime | SYS_clock_getres | SYS_sched_rr_get_interval => [Fixed(1, PAIR)],
    SYS_adjtimex => [Fixed(0, TIMEX)],
    SYS_clock_adjtime => [Fixed(1, TIMEX)],
    SYS_getitimer | SYS_timer_gettime | SYS_timerfd_gettime => [Fixed(1, TWO_PAIRS)],
    SYS_setitimer => [Fixed(1, TWO_PAIRS), Fixed(2, TWO_PAIRS)],
    SYS_timer_settime | SYS_timerfd_settime => [Fixed(2, TWO_PAIRS), Fixed(3, TWO_PAIRS)],
    SYS_timer_create => [Fixed(1, SIGNAL_EVENT), Fixed(2, INT)],
    SYS_alarm | SYS_timer_getoverrun | SYS_timer_delete | SYS_timerfd_create => [],

    // Signals. `signal_calls.rs` has the five calls that never reach the kernel.
    SYS_kill | SYS_tkill | SYS_tgkill | SYS_pidfd_open | SYS_pidfd_getfd => [],
    SYS_rt_sigsuspend => [Fixed(0, SIGNAL_SET)],
    SYS_rt_sigtimedwait => [Fixed(0, SIGNAL_SET), Fixed(1, SIGNAL_INFO), Fixed(2, PAIR)],
    SYS_rt_sigqueueinfo | SYS_pidfd_send_signal => [Fixed(2, SIGNAL_INFO)],
    SYS_rt_tgsigqueueinfo => [Fixed(3, SIGNAL_INFO)],
    SYS_signalfd | SYS_signalfd4 => [Fixed(1, SIGNAL_SET)],

    // Processes. `clone.rs` has the calls that start and end a thread, and `calls.rs` keeps what the kernel touches later.
    SYS_execve => [Text(0), Texts(1), Texts(2)],
    SYS_execveat => [Text(1), Texts(2), Texts(3)],
    SYS_wait4 => [Fixed(1, INT), Fixed(3, USAGE)],
    SYS_waitid => [Fixed(2, SIGNAL_INFO), Fixed(4, USAGE)],
    SYS_exit_group | SYS_set_tid_address | SYS_rseq | SYS_set_robust_list | SYS_unshare | SYS_setns => [],
    SYS_get_robust_list => [Fixed(1, LONG), Fixed(2, LONG)],
    SYS_getpid | SYS_getppid | SYS_gettid | SYS_getpgrp | SYS_getpgid | SYS_setpgid | SYS_getsid | SYS_setsid => [],
    SYS_prctl => (ByCommand(commands::prctl)),
    SYS_arch_prctl => (ByCommand(commands::arch_prctl)),
    SYS_getrlimit | SYS_setrlimit => [Fixed(1, PAIR)],
    SYS_prlimit64 => [Fixed(2, PAIR), Fixed(3, PAIR)],
    SYS_getrusage => [Fixed(1, USAGE)],
    // The attributes of a probe point to a name, but only privileged users can create one.
    SYS_perf_event_open => [Fixed(0, SIZED)],
    SYS_uname => [Fixed(0, 390)],
    SYS_sysinfo => [Fixed(0, 112)],
    SYS_sethostname | SYS_setdomainname => [Array(0, 1, 1)],

    // Credentials
    SYS_getuid | SYS_geteuid | SYS_getgid | SYS_getegid | SYS_setuid | SYS_setgid | SYS_setreuid | SYS_setregid => [],
    SYS_setresuid | SYS_setresgid | SYS_setfsuid | SYS_setfsgid | SYS_personality | SYS_landlock_restrict_self => [],
    SYS_getresuid | SYS_getresgid => [Fixed(0, INT), Fixed(1, INT), Fixed(2, INT)],
    SYS_getgroups | SYS_setgroups => [Array(1, 0, INT)],
    SYS_capget | SYS_capset => [Fixed(0, 2 * INT), Fixed(1, 6 * INT)],
    SYS_seccomp => (ByCommand(commands::seccomp)),
    SYS_keyctl => (ByCommand(commands::keyctl)),
    SYS_add_key => [Text(0), Text(1), Bytes(2, 3)],
    SYS_request_key => [Text(0), Text(1), Text(2)],
    SYS_landlock_create_ruleset => [Bytes(0, 1)],
    SYS_landlock_add_rule => [Fixed(2, PAIR)],

    // Scheduling
    SYS_getpriority | SYS_setpriority | SYS_ioprio_get | SYS_ioprio_set | SYS_sched_getscheduler => [],
    SYS_sched_get_priority_max | SYS_sched_get_priority_min => [],
    SYS_sched_getparam | SYS_sched_setparam => [Fixed(1, INT)],
    SYS_sched_setscheduler => [Fixed(2, INT)],
    SYS_sched_getattr | SYS_sched_setattr => [Fixed(1, SIZED)],
    SYS_sched_getaffinity | SYS_sched_setaffinity => [Fixed(2, CPU_SET)],
    SYS_getcpu => [Fixed(0, INT), Fixed(1, INT)],

    // Memory. Locking and populating fault pages in.
    SYS_mmap | SYS_munmap | SYS_mremap | SYS_mprotect | SYS_msync | SYS_brk | SYS_remap_file_pages | SYS_mseal => [],
    SYS_pkey_alloc | SYS_pkey_free | SYS_pkey_mprotect | SYS_munlock | SYS_mlockall | SYS_munlockall => [],
    SYS_memfd_secret | SYS_set_mempolicy_home_node => [],
    // A length of 0 locks a page too, unless the address is aligned.
    SYS_mlock | SYS_mlock2 => [Bytes(0, 1), Fixed(0, 1)],
    SYS_madvise => (ByCommand(commands::madvise)),
    SYS_mincore => [PerPage(2, 1)],
    SYS_mbind => [Bits(3, 4)],
    SYS_set_mempolicy => [Bits(1, 2)],
    SYS_get_mempolicy => [Fixed(0, INT), Bits(1, 2), Fixed(3, 1)],
    SYS_migrate_pages => [Bits(2, 1), Bits(3, 1)],
    SYS_move_pages => [Array(2, 1, LONG), Array(3, 1, INT), Array(4, 1, INT)],
    SYS_process_vm_readv | SYS_process_vm_writev => (ByCommand(commands::process_memory)),

    // System V and POSIX IPC
    SYS_shmget | SYS_shmat | SYS_shmdt | SYS_semget | SYS_msgget => [],
    SYS_shmctl | SYS_msgctl => [Fixed(2, 120)],
    SYS_semctl => (ByCommand(commands::semctl)),
    SYS_semop => [Array(1, 2, 6)],
    SYS_semtimedop => [Array(1, 2, 6), Fixed(3, PAIR)],
    SYS_msgsnd | SYS_msgrcv => [Typed(1, 2)],
    SYS_mq_open => [Text(0), Fixed(3, QUEUE_ATTRIBUTES)],
    SYS_mq_unlink => [Text(0)],
    SYS_mq_timedsend => [Bytes(1, 2), Fixed(4, PAIR)],
    SYS_mq_timedreceive => [Bytes(1, 2), Fixed(3, INT), Fixed(4, PAIR)],
    SYS_mq_notify => [Fixed(1, SIGNAL_EVENT), Pointer(1, 32)],
    SYS_mq_getsetattr => [Fixed(1, QUEUE_ATTRIBUTES), Fixed(2, QUEUE_ATTRIBUTES)],

    // The kernel would touch memory after the call.
    SYS_io_setup | SYS_io_uring_setup => (Refused(ENOSYS)),

    SYS_io_submit | SYS_io_getevents | SYS_io_uring_enter | SYS_io_uring_register | SYS_userfaultfd => (Opaque),
    SYS_ptrace | SYS_bpf | SYS_process_madvise | SYS_futex_waitv => (Opaque),
    SYS_modify_ldt | SYS_quotactl | SYS_syslog | SYS_kcmp => (Opaque),
}
