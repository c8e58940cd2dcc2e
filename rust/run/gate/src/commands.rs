//! The part of the [table](crate::table) for calls whose memory depends on a command. Any other command ends paging.
//!
//! `tests/process/gate_buffers` reads the `match` arms, and requires a case that names the constants of each.

use std::ffi::c_int;

use libc::*;

use crate::assembly::system_call;
use crate::buffers::Buffer::{self, *};

const INT: u64 = 4;
const LONG: u64 = 8;
const TIMEOUT: u64 = 16;

/// Finds the buffers by a call's arguments.
pub type Commands = fn(&[u64; 6]) -> Result<&'static [Buffer], Obstacle>;

/// Why the gate cannot pin a command's memory.
#[derive(Clone, Copy)]
pub enum Obstacle {
    /// It does not know this command.
    Unknown(u64),
    /// The same, for a command to the file in the first argument.
    UnknownForFile(u64),
    /// The kernel does not get the command, which fails with this error, or succeeds with 0.
    Refused(c_int),
}

pub fn ioctl(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    const SIOCATMARK: Ioctl = 0x8905;
    const BLKROGET: Ioctl = 0x125e;
    const BLKGETSIZE: Ioctl = 0x1260;
    const BLKGETSIZE64: Ioctl = 0x8008_1272;
    const FIGETBSZ: Ioctl = 2;
    const RNDGETENTCNT: Ioctl = 0x8004_5200;
    const FS_IOC_FSGETXATTR: Ioctl = 0x801c_581f;
    const FS_IOC_FIEMAP: Ioctl = 0xc020_660b;
    const PERF_EVENT_IOC_ENABLE: Ioctl = 0x2400;
    const PERF_EVENT_IOC_RESET: Ioctl = 0x2403;
    const PERF_EVENT_IOC_SET_OUTPUT: Ioctl = 0x2405;
    const PERF_EVENT_IOC_ID: Ioctl = 0x8008_2407;
    // <linux/lustre/lustre_user.h>
    const LL_IOC_LOV_SETSTRIPE: Ioctl = 0x4008_669a;
    const LL_IOC_LOV_GETSTRIPE: Ioctl = 0x4008_669b;
    const LL_IOC_GROUP_LOCK: Ioctl = 0x4008_669e;
    const LL_IOC_GROUP_UNLOCK: Ioctl = 0x4008_669f;
    const IOC_MDC_GETFILESTRIPE: Ioctl = 0xc008_6915;
    Ok(match Ioctl::from(arguments[1] as u32) {
        FIOCLEX | FIONCLEX | FICLONE | TCSBRK | TCSBRKP | TCXONC | TCFLSH | TIOCSBRK | TIOCCBRK => &[],
        TIOCEXCL | TIOCNXCL | TIOCSCTTY | TIOCNOTTY | TIOCGPTPEER | TIOCSIG => &[],
        FIONREAD | FIONBIO | FIOASYNC | FIGETBSZ | SIOCATMARK | SIOCOUTQNSD | RNDGETENTCNT => &[Fixed(2, INT)],
        BLKSSZGET | BLKPBSZGET | BLKIOMIN | BLKIOOPT | BLKROGET | TIOCGDEV | TIOCGEXCL => &[Fixed(2, INT)],
        TIOCGPGRP | TIOCSPGRP | TIOCGSID | TIOCGPTN | TIOCSPTLCK | TIOCPKT | TIOCGETD | TIOCOUTQ => &[Fixed(2, INT)],
        TIOCGWINSZ | TIOCSWINSZ | BLKGETSIZE | BLKGETSIZE64 | FIOQSIZE | FS_IOC_GETFLAGS | FS_IOC_SETFLAGS => {
            &[Fixed(2, LONG)]
        }
        TCGETS | TCSETS | TCSETSW | TCSETSF | TCGETS2 | TCSETS2 | TCSETSW2 | TCSETSF2 => &[Fixed(2, 44)],
        TCGETA | TCSETA | TCSETAW | TCSETAF => &[Fixed(2, 18)],
        FICLONERANGE | FS_IOC_FSGETXATTR => &[Fixed(2, 32)],
        SIOCGIFNAME | SIOCGIFINDEX | SIOCGIFFLAGS | SIOCGIFADDR | SIOCGIFDSTADDR | SIOCGIFBRDADDR => &[Fixed(2, 40)],
        SIOCGIFNETMASK | SIOCGIFHWADDR | SIOCGIFMTU | SIOCGIFMETRIC | SIOCGIFTXQLEN | SIOCGIFMAP => &[Fixed(2, 40)],
        SIOCGIFCONF => &[Counted(2, 32, 1)],
        // The driver decides the length. This is enough for the names of 32,000 counters.
        SIOCETHTOOL => &[Interface(2, 1 << 20)],
        FS_IOC_FIEMAP => &[Extents(2)],
        FS_IOC_GETVERSION | PERF_EVENT_IOC_ID => &[Fixed(2, LONG)],
        PERF_EVENT_IOC_ENABLE..=PERF_EVENT_IOC_RESET | PERF_EVENT_IOC_SET_OUTPUT => &[],
        LL_IOC_GROUP_LOCK | LL_IOC_GROUP_UNLOCK => &[],
        // A layout is stored in an extended attribute, which is no longer.
        LL_IOC_LOV_SETSTRIPE | LL_IOC_LOV_GETSTRIPE | IOC_MDC_GETFILESTRIPE => &[Fixed(2, 64 << 10)],
        other => return Err(Obstacle::UnknownForFile(other)),
    })
}

pub fn fcntl(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    const F_SETSIG: c_int = 10;
    const F_GETSIG: c_int = 11;
    const F_SETOWN_EX: c_int = 15;
    const F_GETOWN_EX: c_int = 16;
    const F_DUPFD_QUERY: c_int = 1027;
    const F_CREATED_QUERY: c_int = 1028;
    const F_GET_RW_HINT: c_int = 1035;
    const F_SET_RW_HINT: c_int = 1036;
    Ok(match arguments[1] as c_int {
        F_DUPFD | F_DUPFD_CLOEXEC | F_GETFD | F_SETFD | F_GETFL | F_SETFL | F_GETOWN | F_SETOWN | F_GETSIG => &[],
        F_SETSIG | F_GETLEASE | F_SETLEASE | F_NOTIFY | F_GETPIPE_SZ | F_SETPIPE_SZ | F_ADD_SEALS | F_GET_SEALS => &[],
        F_DUPFD_QUERY | F_CREATED_QUERY => &[],
        F_GETLK | F_SETLK | F_SETLKW | F_OFD_GETLK | F_OFD_SETLK | F_OFD_SETLKW => &[Fixed(2, 32)],
        F_GETOWN_EX | F_SETOWN_EX | F_GET_RW_HINT | F_SET_RW_HINT => &[Fixed(2, LONG)],
        other => return Err(Obstacle::Unknown(other as u64)),
    })
}

/// Whether the kernel touches only the given length of a socket option's value. Each limit is the last option of Linux 6.17.
fn is_flat(level: c_int, option: c_int) -> bool {
    const SOL_ICMPV6: c_int = 58;
    const SOL_UDPLITE: c_int = 136;
    const TCP_ZEROCOPY_RECEIVE: c_int = 35;
    /// The length is that of one key, but the kernel writes many.
    const TCP_AO_GET_KEYS: c_int = 41;
    match level {
        SOL_SOCKET => option <= 84 && !matches!(option, SO_ATTACH_FILTER | SO_ATTACH_REUSEPORT_CBPF),
        // The firewall's options, which have pointers, begin at 64.
        SOL_IP => option <= 52,
        SOL_IPV6 => option <= 78 && !matches!(option, 64 | 65),
        SOL_TCP => option <= 46 && !matches!(option, TCP_ZEROCOPY_RECEIVE | TCP_AO_GET_KEYS),
        SOL_UDP | SOL_UDPLITE => option <= 104,
        SOL_NETLINK => option <= 12,
        SOL_ALG => option <= 7,
        SOL_TLS => option <= 4,
        SOL_ICMPV6 | SOL_RAW => option <= 7,
        _ => false,
    }
}

/// The control messages of RDS contain pointers.
pub fn socket(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    match arguments[0] as c_int {
        family if family != AF_RDS => Ok(&[]),
        _ => Err(Obstacle::Refused(EAFNOSUPPORT)),
    }
}

pub fn setsockopt(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    match (arguments[1] as c_int, arguments[2] as c_int) {
        // `struct sock_fprog`: up to 65,535 instructions of 8 bytes.
        (SOL_SOCKET, SO_ATTACH_FILTER | SO_ATTACH_REUSEPORT_CBPF) => Ok(&[Counted(3, 16, 8)]),
        (level, option) if is_flat(level, option) => Ok(&[Array(3, 4, 1)]),
        (_, option) => Err(Obstacle::UnknownForFile(option as u64)),
    }
}

pub fn getsockopt(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    match (arguments[1] as c_int, arguments[2] as c_int) {
        // A count in the value limits the reply, not the length.
        (SOL_IP | SOL_IPV6, option @ (IP_MSFILTER | MCAST_MSFILTER)) => Err(Obstacle::UnknownForFile(option as u64)),
        (level, option) if is_flat(level, option) => Ok(&[Measured(3, 4)]),
        (_, option) => Err(Obstacle::UnknownForFile(option as u64)),
    }
}

pub fn futex(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    // Not `FUTEX_CMD_MASK`, which grows with the kernel: a new flag may add a buffer.
    const FLAGS: c_int = FUTEX_PRIVATE_FLAG | FUTEX_CLOCK_REALTIME | FUTEX_ROBUST_UNLOCK;
    let has = |flag| arguments[1] as c_int & flag != 0;
    Ok(match arguments[1] as c_int & !FLAGS {
        FUTEX_WAKE | FUTEX_WAKE_BITSET | FUTEX_UNLOCK_PI if has(FUTEX_ROBUST_UNLOCK) => {
            &[Fixed(0, INT), Fixed(4, LONG)]
        }
        FUTEX_WAKE | FUTEX_WAKE_BITSET if has(FUTEX_PRIVATE_FLAG) => &[],
        FUTEX_WAKE | FUTEX_WAKE_BITSET | FUTEX_UNLOCK_PI | FUTEX_TRYLOCK_PI => &[Fixed(0, INT)],
        FUTEX_WAIT | FUTEX_WAIT_BITSET | FUTEX_LOCK_PI | FUTEX_LOCK_PI2 => &[Fixed(0, INT), Fixed(3, TIMEOUT)],
        FUTEX_REQUEUE | FUTEX_CMP_REQUEUE | FUTEX_CMP_REQUEUE_PI | FUTEX_WAKE_OP => &[Fixed(0, INT), Fixed(4, INT)],
        FUTEX_WAIT_REQUEUE_PI => &[Fixed(0, INT), Fixed(3, TIMEOUT), Fixed(4, INT)],
        other => return Err(Obstacle::Unknown(other as u64)),
    })
}

pub fn prctl(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    const PR_GET_SPECULATION_CTRL: c_int = 52;
    const PR_SET_SPECULATION_CTRL: c_int = 53;
    const PR_SET_SYSCALL_USER_DISPATCH: c_int = 59;
    const PR_GET_AUXV: c_int = 0x4155_5856;
    Ok(match arguments[0] as c_int {
        PR_SET_PDEATHSIG | PR_GET_DUMPABLE | PR_SET_DUMPABLE | PR_GET_KEEPCAPS | PR_SET_KEEPCAPS => &[],
        PR_CAPBSET_READ | PR_CAPBSET_DROP | PR_CAP_AMBIENT | PR_GET_SECUREBITS | PR_SET_SECUREBITS => &[],
        PR_GET_TIMERSLACK | PR_SET_TIMERSLACK | PR_GET_NO_NEW_PRIVS | PR_SET_NO_NEW_PRIVS | PR_SET_PTRACER => &[],
        PR_GET_THP_DISABLE | PR_SET_THP_DISABLE | PR_GET_SPECULATION_CTRL | PR_SET_SPECULATION_CTRL => &[],
        PR_SET_CHILD_SUBREAPER | PR_MCE_KILL | PR_MCE_KILL_GET | PR_GET_SECCOMP => &[],
        PR_TASK_PERF_EVENTS_DISABLE | PR_TASK_PERF_EVENTS_ENABLE => &[],
        PR_GET_PDEATHSIG | PR_GET_CHILD_SUBREAPER => &[Fixed(1, INT)],
        PR_SET_NAME | PR_GET_NAME => &[Fixed(1, 16)],
        PR_GET_AUXV => &[Bytes(1, 2)],
        PR_SET_SECCOMP => &[Counted(2, 16, 8)],
        PR_SET_VMA => &[Text(4)],
        PR_SET_SYSCALL_USER_DISPATCH if arguments[1] == 0 => return Err(Obstacle::Refused(0)),
        PR_SET_SYSCALL_USER_DISPATCH => return Err(Obstacle::Refused(EINVAL)),
        other => return Err(Obstacle::Unknown(other as u64)),
    })
}

pub fn keyctl(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    Ok(match arguments[0] as c_uint {
        KEYCTL_GET_KEYRING_ID | KEYCTL_REVOKE | KEYCTL_CHOWN | KEYCTL_SETPERM | KEYCTL_CLEAR | KEYCTL_LINK => &[],
        KEYCTL_UNLINK | KEYCTL_SET_TIMEOUT | KEYCTL_INVALIDATE | KEYCTL_GET_PERSISTENT => &[],
        KEYCTL_JOIN_SESSION_KEYRING => &[Text(1)],
        KEYCTL_UPDATE | KEYCTL_DESCRIBE | KEYCTL_READ => &[Bytes(2, 3)],
        KEYCTL_SEARCH => &[Text(2), Text(3)],
        other => return Err(Obstacle::Unknown(other.into())),
    })
}

pub fn seccomp(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    Ok(match arguments[0] as c_uint {
        SECCOMP_SET_MODE_STRICT => &[],
        SECCOMP_SET_MODE_FILTER => &[Counted(2, 16, 8)],
        SECCOMP_GET_ACTION_AVAIL | SECCOMP_GET_NOTIF_SIZES => &[Fixed(2, 6)],
        other => return Err(Obstacle::Unknown(other.into())),
    })
}

pub fn arch_prctl(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    // <asm/prctl.h>
    const ARCH_SET_GS: c_int = 0x1001;
    const ARCH_SET_FS: c_int = 0x1002;
    const ARCH_GET_FS: c_int = 0x1003;
    const ARCH_GET_GS: c_int = 0x1004;
    const ARCH_GET_XCOMP_SUPP: c_int = 0x1021;
    const ARCH_GET_XCOMP_PERM: c_int = 0x1022;
    const ARCH_REQ_XCOMP_PERM: c_int = 0x1023;
    Ok(match arguments[0] as c_int {
        ARCH_SET_FS | ARCH_REQ_XCOMP_PERM => &[],
        ARCH_GET_FS | ARCH_GET_GS | ARCH_GET_XCOMP_SUPP | ARCH_GET_XCOMP_PERM => &[Fixed(1, LONG)],
        ARCH_SET_GS => return Err(Obstacle::Refused(EPERM)),
        other => return Err(Obstacle::Unknown(other as u64)),
    })
}

pub fn madvise(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    const MADV_COLLAPSE: c_int = 25;
    const MADV_GUARD_INSTALL: c_int = 102;
    const MADV_GUARD_REMOVE: c_int = 103;
    Ok(match arguments[2] as c_int {
        MADV_POPULATE_READ | MADV_POPULATE_WRITE => &[Bytes(0, 1)],
        // This includes -1, with which BoringSSL checks that bad advice is refused.
        ..=MADV_COLLAPSE | MADV_GUARD_INSTALL | MADV_GUARD_REMOVE => &[],
        other => return Err(Obstacle::Unknown(other as u64)),
    })
}

pub fn semctl(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    Ok(match arguments[2] as c_int {
        IPC_RMID | GETPID | GETVAL | GETNCNT | GETZCNT | SETVAL => &[],
        IPC_STAT | IPC_SET | IPC_INFO | SEM_INFO | SEM_STAT | SEM_STAT_ANY => &[Fixed(3, 104)],
        // A set has at most 32,000 values of 2 bytes, unless an administrator has allowed more.
        GETALL | SETALL => &[Fixed(3, 64 << 10)],
        other => return Err(Obstacle::Unknown(other as u64)),
    })
}

/// The memory of another process cannot be pinned from here.
pub fn process_memory(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    // SAFETY: this has no conditions.
    let own = unsafe { system_call(SYS_getpid, []) } as c_int;
    match arguments[0] as c_int {
        process if process == own => Ok(&[Vector(1, 2), Vector(3, 4)]),
        _ => Err(Obstacle::Refused(EPERM)),
    }
}
