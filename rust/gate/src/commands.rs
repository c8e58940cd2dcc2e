//! The part of the [table](crate::table) for calls whose memory depends on a command. Any other command ends paging.

use std::ffi::c_int;

use libc::*;

use crate::assembly::system_call;
use crate::buffers::Buffer::{self, *};

const INT: u64 = 4;
const LONG: u64 = 8;
const TIMEOUT: u64 = 16;
/// `struct sock_fprog`: up to 65,535 instructions of 8 bytes.
const FILTER: Buffer = Counted(3, 16, 8);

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
    const BLKGETSIZE64: Ioctl = 0x8008_1272;
    const FS_IOC_FSGETXATTR: Ioctl = 0x801c_581f;
    Ok(match Ioctl::from(arguments[1] as u32) {
        FIOCLEX | FIONCLEX | FICLONE | TCSBRK | TCSBRKP | TCXONC | TCFLSH | TIOCSBRK | TIOCCBRK => &[],
        TIOCEXCL | TIOCNXCL | TIOCSCTTY | TIOCNOTTY | TIOCGPTPEER | TIOCSIG => &[],
        FIONREAD | FIONBIO | FIOASYNC | TIOCOUTQ | SIOCATMARK | BLKSSZGET | BLKPBSZGET => &[Fixed(2, INT)],
        TIOCGPGRP | TIOCSPGRP | TIOCGSID | TIOCGPTN | TIOCSPTLCK | TIOCPKT | TIOCGETD | TIOCMGET => &[Fixed(2, INT)],
        TIOCGWINSZ | TIOCSWINSZ | BLKGETSIZE64 | FS_IOC_GETFLAGS | FS_IOC_SETFLAGS => &[Fixed(2, LONG)],
        TCGETS | TCSETS | TCSETSW | TCSETSF | TCGETS2 | TCSETS2 | TCSETSW2 | TCSETSF2 => &[Fixed(2, 44)],
        FICLONERANGE | FS_IOC_FSGETXATTR => &[Fixed(2, 32)],
        SIOCGIFNAME | SIOCGIFINDEX | SIOCGIFFLAGS | SIOCGIFADDR | SIOCGIFDSTADDR | SIOCGIFBRDADDR => &[Fixed(2, 40)],
        SIOCGIFNETMASK | SIOCGIFHWADDR | SIOCGIFMTU | SIOCGIFMETRIC | SIOCGIFTXQLEN => &[Fixed(2, 40)],
        SIOCGIFCONF => &[Counted(2, 32, 1)],
        other => return Err(Obstacle::UnknownForFile(other)),
    })
}

pub fn fcntl(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    const F_SETSIG: c_int = 10;
    const F_GETSIG: c_int = 11;
    const F_SETOWN_EX: c_int = 15;
    const F_GETOWN_EX: c_int = 16;
    Ok(match arguments[1] as c_int {
        F_DUPFD | F_DUPFD_CLOEXEC | F_GETFD | F_SETFD | F_GETFL | F_SETFL | F_GETOWN | F_SETOWN | F_GETSIG => &[],
        F_SETSIG | F_GETLEASE | F_SETLEASE | F_NOTIFY | F_GETPIPE_SZ | F_SETPIPE_SZ | F_ADD_SEALS | F_GET_SEALS => &[],
        F_GETLK | F_SETLK | F_SETLKW | F_OFD_GETLK | F_OFD_SETLK | F_OFD_SETLKW => &[Fixed(2, 32)],
        F_GETOWN_EX | F_SETOWN_EX => &[Fixed(2, 2 * INT)],
        other => return Err(Obstacle::Unknown(other as u64)),
    })
}

/// Whether the value of a socket option contains no pointers.
fn is_flat(level: c_int, option: c_int) -> bool {
    const SOL_ICMPV6: c_int = 58;
    const SOL_UDPLITE: c_int = 136;
    const TCP_ZEROCOPY_RECEIVE: c_int = 35;
    /// The options of the firewall begin here.
    const NETFILTER: c_int = 64;
    match level {
        SOL_SOCKET => !matches!(option, SO_ATTACH_FILTER | SO_ATTACH_REUSEPORT_CBPF),
        SOL_IP => option < NETFILTER,
        SOL_IPV6 => !(NETFILTER..NETFILTER + 2).contains(&option),
        SOL_TCP => option != TCP_ZEROCOPY_RECEIVE,
        _ => matches!(level, SOL_UDP | SOL_UDPLITE | SOL_ICMPV6 | SOL_RAW | SOL_NETLINK | SOL_ALG | SOL_TLS),
    }
}

pub fn setsockopt(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    match (arguments[1] as c_int, arguments[2] as c_int) {
        (SOL_SOCKET, SO_ATTACH_FILTER | SO_ATTACH_REUSEPORT_CBPF) => Ok(&[FILTER]),
        (level, option) if is_flat(level, option) => Ok(&[Array(3, 4, 1)]),
        (_, option) => Err(Obstacle::UnknownForFile(option as u64)),
    }
}

pub fn getsockopt(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    match (arguments[1] as c_int, arguments[2] as c_int) {
        (level, option) if is_flat(level, option) => Ok(&[Measured(3, 4)]),
        (_, option) => Err(Obstacle::UnknownForFile(option as u64)),
    }
}

pub fn futex(arguments: &[u64; 6]) -> Result<&'static [Buffer], Obstacle> {
    let (operation, is_private) =
        (arguments[1] as c_int & FUTEX_CMD_MASK, arguments[1] as c_int & FUTEX_PRIVATE_FLAG != 0);
    Ok(match operation {
        FUTEX_WAKE | FUTEX_WAKE_BITSET if is_private => &[],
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
    Ok(match arguments[0] as c_int {
        PR_SET_PDEATHSIG | PR_GET_DUMPABLE | PR_SET_DUMPABLE | PR_GET_KEEPCAPS | PR_SET_KEEPCAPS | PR_GET_SECCOMP => {
            &[]
        }
        PR_CAPBSET_READ | PR_CAPBSET_DROP | PR_CAP_AMBIENT | PR_GET_SECUREBITS | PR_SET_SECUREBITS => &[],
        PR_GET_TIMERSLACK | PR_SET_TIMERSLACK | PR_GET_NO_NEW_PRIVS | PR_SET_NO_NEW_PRIVS | PR_SET_PTRACER => &[],
        PR_GET_THP_DISABLE | PR_SET_THP_DISABLE | PR_GET_SPECULATION_CTRL | PR_SET_SPECULATION_CTRL => &[],
        PR_SET_CHILD_SUBREAPER | PR_MCE_KILL | PR_MCE_KILL_GET => &[],
        PR_GET_PDEATHSIG | PR_GET_CHILD_SUBREAPER => &[Fixed(1, INT)],
        PR_SET_NAME | PR_GET_NAME => &[Fixed(1, 16)],
        PR_SET_VMA => &[Text(4)],
        PR_SET_SYSCALL_USER_DISPATCH if arguments[1] == 0 => return Err(Obstacle::Refused(0)),
        PR_SET_SYSCALL_USER_DISPATCH => return Err(Obstacle::Refused(EINVAL)),
        other => return Err(Obstacle::Unknown(other as u64)),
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
    Ok(match arguments[2] as c_int {
        MADV_POPULATE_READ | MADV_POPULATE_WRITE => &[Bytes(0, 1)],
        _ => &[],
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
    if arguments[0] as c_int == unsafe { system_call(SYS_getpid, []) } as c_int {
        return Ok(&[Vector(1, 2), Vector(3, 4)]);
    }
    Err(Obstacle::Refused(EPERM))
}
