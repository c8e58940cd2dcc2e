/* One case for each call or command that has a buffer in the gate's table, in the order of the table.
 *
 * A case is a raw system call. `harness.h` has the notation, and `objects.h` the objects. The cases run in private
 * namespaces, in an empty tmpfs.
 */

#define _GNU_SOURCE
#include <asm/prctl.h>
#include <asm/termbits.h>
#include <errno.h>
#include <limits.h>
#include <linux/ethtool.h>
#include <linux/fiemap.h>
#include <linux/fs.h>
#include <linux/mempolicy.h>
#include <linux/random.h>
#include <linux/seccomp.h>
#include <linux/sched.h>
#include <linux/sockios.h>
#include <netinet/tcp.h>
#include <sched.h>
#include <sys/inotify.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/shm.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <sys/wait.h>

#include "objects.h"

/* Newer than the headers of some supported distributions. */
#ifndef SYS_cachestat
#define SYS_cachestat 451
#endif
#ifndef SYS_fchmodat2
#define SYS_fchmodat2 452
#endif
#ifndef PR_GET_AUXV
#define PR_GET_AUXV 0x41555856
#endif
#ifndef FUTEX_ROBUST_UNLOCK
#define FUTEX_ROBUST_UNLOCK 512
#endif

/* <linux/lustre/lustre_user.h> */
#define LL_IOC_LOV_SETSTRIPE _IOW('f', 154, long)
#define LL_IOC_LOV_GETSTRIPE _IOW('f', 155, long)
#define IOC_MDC_GETFILESTRIPE _IOWR('i', 21, long)
#define LOV_USER_MAGIC 0x0bd10bd0

#define HERE AT_FDCWD
#define THREAD (CLONE_VM | CLONE_SIGHAND | CLONE_THREAD)
#define SET_IDS (CLONE_PARENT_SETTID | CLONE_CHILD_SETTID)

static void transfers(void) {
    OK(read, file(), out(16), 16);
    OK(write, file(), zeros(16), 16);
    OK(pread64, file(), out(12), 12, 4);
    OK(pwrite64, file(), zeros(12), 12, 4);
    OK(readv, file(), VECTOR(out), 2);
    OK(writev, file(), VECTOR(zeros), 2);
    OK(preadv, file(), VECTOR(out), 2, 0);
    OK(pwritev, file(), VECTOR(zeros), 2, 0);
    OK(preadv2, file(), VECTOR(out), 2, 0, 0, 0);
    OK(pwritev2, file(), VECTOR(zeros), 2, 0, 0, 0);
    OK(vmsplice, pipe_end(0), VECTOR(out), 2, 0);
    OK(vmsplice, pipe_end(1), VECTOR(zeros), 2, 0);
    OK(sendfile, pipe_end(1), file(), WORDS(4), 8);
    OK(splice, file(), WORDS(4), pipe_end(1), 0, 8, 0);
    OK(splice, pipe_end(0), 0, file(), WORDS(4), 8, 0);
    OK(copy_file_range, file(), WORDS(4), file(), WORDS(2), 8, 0);
    OK(getdents, folder(), varying(out(24)), 24);
    /* The entry of "." has three bytes of padding. */
    OK(getdents64, folder(), varying(out(21)), 24);
    OK(getrandom, varying(out(16)), 16, 0);
}

static void descriptors(void) {
    OK(pipe, out(8));
    OK(pipe2, out(8), 0);
    OK(fstat, file(), varying(out(144)));
    OK(fstatfs, file(), varying(out(120)));
    NEEDS("cachestat (Linux 6.5)") OK(cachestat, file(), WORDS(0, 16), out(40), 0);
    OK(fcntl, file(), F_GETLK, VALUE(struct flock, .l_type = F_WRLCK));
    OK(fcntl, file(), F_SETLK, VALUE(struct flock, .l_type = F_WRLCK));
    OK(fcntl, file(), F_SETLKW, VALUE(struct flock, .l_type = F_WRLCK));
    OK(fcntl, file(), F_OFD_GETLK, VALUE(struct flock, .l_type = F_WRLCK));
    OK(fcntl, file(), F_OFD_SETLK, VALUE(struct flock, .l_type = F_WRLCK));
    OK(fcntl, file(), F_OFD_SETLKW, VALUE(struct flock, .l_type = F_WRLCK));
    OK(fcntl, file(), F_GETOWN_EX, out(8));
    OK(fcntl, file(), F_SETOWN_EX, INTS(F_OWNER_PID, getpid()));
    OK(fcntl, file(), F_GET_RW_HINT, out(8));
    OK(fcntl, file(), F_SET_RW_HINT, WORDS(RWH_WRITE_LIFE_SHORT));
}

static void file_controls(void) {
    OK(ioctl, pipe_end(0), FIONREAD, out(4));
    OK(ioctl, pipe_end(0), FIONBIO, INTS(1));
    OK(ioctl, pipe_end(0), FIOASYNC, INTS(0));
    OK(ioctl, file(), FIGETBSZ, out(4));
    OK(ioctl, file(), FIOQSIZE, out(8));
    OK(ioctl, open("/dev/urandom", O_RDONLY), RNDGETENTCNT, varying(out(4)));
    FAILS(EOPNOTSUPP, ioctl, file(), FICLONERANGE, WORDS(file(), 0, 0, 0));
    NEEDS("file flags in tmpfs (Linux 6.0)") {
        OK(ioctl, file(), FS_IOC_GETFLAGS, out(4));
        OK(ioctl, file(), FS_IOC_SETFLAGS, INTS(FS_NODUMP_FL));
        OK(ioctl, file(), FS_IOC_FSGETXATTR, out(28));
    }
    NEEDS("a file system with extents") OK(ioctl, file_on_disk(), FS_IOC_FIEMAP, varying(VALUE(long[11], 0, -1, 0, 1)));
    NEEDS("a file system with generations") OK(ioctl, file_on_disk(), FS_IOC_GETVERSION, out(4));
    NEEDS("Lustre") {
        OK(ioctl, folder(), LL_IOC_LOV_SETSTRIPE, VALUE(int[8], LOV_USER_MAGIC));
        OK(ioctl, file(), LL_IOC_LOV_GETSTRIPE, varying(VALUE(int[8], LOV_USER_MAGIC)));
        OK(ioctl, folder(), IOC_MDC_GETFILESTRIPE, varying(VALUE(char[32], ".")));
    }
    NEEDS("a loop device (root)") {
        OK(ioctl, disk(), BLKSSZGET, out(4));
        OK(ioctl, disk(), BLKPBSZGET, out(4));
        OK(ioctl, disk(), BLKIOMIN, out(4));
        OK(ioctl, disk(), BLKIOOPT, out(4));
        OK(ioctl, disk(), BLKROGET, out(4));
        OK(ioctl, disk(), BLKGETSIZE, out(8));
        OK(ioctl, disk(), BLKGETSIZE64, out(8));
    }
}

static void terminal_controls(void) {
    OK(ioctl, terminal(), TIOCGDEV, varying(out(4)));
    OK(ioctl, terminal(), TIOCGEXCL, out(4));
    OK(ioctl, terminal(), TIOCGPGRP, varying(out(4)));
    OK(ioctl, terminal(), TIOCSPGRP, INTS(getpid()));
    OK(ioctl, terminal(), TIOCGSID, varying(out(4)));
    OK(ioctl, terminal_master(), TIOCGPTN, varying(out(4)));
    OK(ioctl, terminal_master(), TIOCSPTLCK, INTS(0));
    OK(ioctl, terminal_master(), TIOCPKT, INTS(1));
    OK(ioctl, terminal(), TIOCGETD, out(4));
    OK(ioctl, terminal(), TIOCOUTQ, out(4));
    OK(ioctl, terminal(), TIOCGWINSZ, out(8));
    OK(ioctl, terminal(), TIOCSWINSZ, zeros(8));
    OK(ioctl, terminal(), TCGETS, out(36));
    OK(ioctl, terminal(), TCSETS, zeros(36));
    OK(ioctl, terminal(), TCSETSW, zeros(36));
    OK(ioctl, terminal(), TCSETSF, zeros(36));
    OK(ioctl, terminal(), TCGETS2, out(44));
    OK(ioctl, terminal(), TCSETS2, zeros(44));
    OK(ioctl, terminal(), TCSETSW2, zeros(44));
    OK(ioctl, terminal(), TCSETSF2, zeros(44));
    OK(ioctl, terminal(), TCGETA, out(18));
    OK(ioctl, terminal(), TCSETA, zeros(18));
    OK(ioctl, terminal(), TCSETAW, zeros(18));
    OK(ioctl, terminal(), TCSETAF, zeros(18));
}

static void network_controls(void) {
    OK(ioctl, tcp(), SIOCATMARK, out(4));
    OK(ioctl, tcp(), SIOCOUTQNSD, out(4));
    OK(ioctl, udp(), SIOCGIFNAME, loopback());
    OK(ioctl, udp(), SIOCGIFINDEX, loopback());
    OK(ioctl, udp(), SIOCGIFFLAGS, loopback());
    OK(ioctl, udp(), SIOCGIFADDR, loopback());
    OK(ioctl, udp(), SIOCGIFDSTADDR, loopback());
    OK(ioctl, udp(), SIOCGIFBRDADDR, loopback());
    OK(ioctl, udp(), SIOCGIFNETMASK, loopback());
    OK(ioctl, udp(), SIOCGIFHWADDR, loopback());
    OK(ioctl, udp(), SIOCGIFMTU, loopback());
    OK(ioctl, udp(), SIOCGIFMETRIC, loopback());
    OK(ioctl, udp(), SIOCGIFTXQLEN, loopback());
    OK(ioctl, udp(), SIOCGIFMAP, loopback());
    OK(ioctl, udp(), SIOCETHTOOL, VALUE(struct ifreq, .ifr_name = "lo", .ifr_data = (void *)INTS(ETHTOOL_GLINK, 0)));
    OK(ioctl, udp(), SIOCGIFCONF, WORDS(40, out(40)));
}

static void paths(void) {
    OK(open, file_path(), O_RDONLY);
    OK(creat, new_path(), 0600);
    OK(access, file_path(), R_OK);
    OK(truncate, file_path(), 4);
    OK(chdir, text("."));
    OK(mkdir, new_path(), 0700);
    OK(rmdir, folder_path());
    OK(unlink, file_path());
    OK(chmod, file_path(), 0600);
    OK(chown, file_path(), -1, -1);
    OK(lchown, file_path(), -1, -1);
    OK(mknod, new_path(), S_IFIFO | 0600, 0);
    OK(chroot, text("/"));
    OK(umount2, mount_path(), 0);
    OK(memfd_create, text("name"), 0);
    OK(openat, HERE, file_path(), O_RDONLY);
    OK(faccessat, HERE, file_path(), R_OK);
    OK(faccessat2, HERE, file_path(), R_OK, 0);
    OK(mkdirat, HERE, new_path(), 0700);
    OK(mknodat, HERE, new_path(), S_IFIFO | 0600, 0);
    OK(unlinkat, HERE, file_path(), 0);
    OK(fchmodat, HERE, file_path(), 0600);
    NEEDS("fchmodat2 (Linux 6.6)") OK(fchmodat2, HERE, file_path(), 0600, 0);
    OK(fchownat, HERE, file_path(), -1, -1, 0);
    OK(inotify_add_watch, inotify_init(), file_path(), IN_MODIFY);
    OK(openat2, HERE, file_path(), WORDS(O_RDONLY, 0, 0), 24);
    OK(rename, file_path(), new_path());
    OK(link, file_path(), new_path());
    OK(symlink, text("target"), new_path());
    FAILS(EINVAL, pivot_root, folder_path(), folder_path());
    OK(renameat, HERE, file_path(), HERE, new_path());
    OK(renameat2, HERE, file_path(), HERE, new_path(), 0);
    OK(linkat, HERE, file_path(), HERE, new_path(), 0);
    OK(symlinkat, text("target"), HERE, new_path());
    OK(stat, file_path(), varying(out(144)));
    OK(lstat, file_path(), varying(out(144)));
    OK(newfstatat, HERE, file_path(), varying(out(144)), 0);
    OK(statx, HERE, file_path(), 0, STATX_BASIC_STATS, varying(out(256)));
    OK(statfs, file_path(), varying(out(120)));
    OK(readlink, link_path(), out(16), 16);
    OK(readlinkat, HERE, link_path(), out(16), 16);
    OK(getcwd, out(folder_name_bytes()), folder_name_bytes());
    OK(utime, file_path(), WORDS(1, 2));
    OK(utimes, file_path(), WORDS(1, 2, 3, 4));
    OK(futimesat, HERE, file_path(), WORDS(1, 2, 3, 4));
    OK(utimensat, HERE, file_path(), WORDS(1, 2, 3, 4), 0);
    OK(name_to_handle_at, HERE, file_path(), handle(), varying(out(4)), 0);
    /* AT_HANDLE_MNT_ID_UNIQUE */
    NEEDS("unique mount ids (Linux 6.12)") OK(name_to_handle_at, HERE, file_path(), handle(), varying(out(8)), 1);
    OK(mount, text("none"), folder_path(), text("tmpfs"), 0, mount_options());
}

static void extended_attributes(void) {
    NEEDS("user attributes in tmpfs (Linux 6.6)") {
        OK(setxattr, file_path(), text(ATTRIBUTE), zeros(16), 16, 0);
        OK(lsetxattr, file_path(), text(ATTRIBUTE), zeros(16), 16, 0);
        OK(fsetxattr, file(), text(ATTRIBUTE), zeros(16), 16, 0);
        OK(getxattr, file_path(), text(ATTRIBUTE), out(16), 16);
        OK(lgetxattr, file_path(), text(ATTRIBUTE), out(16), 16);
        OK(fgetxattr, file(), text(ATTRIBUTE), out(16), 16);
        OK(listxattr, file_path(), out(attribute_list_bytes()), attribute_list_bytes());
        OK(llistxattr, file_path(), out(attribute_list_bytes()), attribute_list_bytes());
        OK(flistxattr, file(), out(attribute_list_bytes()), attribute_list_bytes());
        OK(removexattr, file_path(), text(ATTRIBUTE));
        OK(lremovexattr, file_path(), text(ATTRIBUTE));
        OK(fremovexattr, file(), text(ATTRIBUTE));
    }
}

static void sockets(void) {
    OK(socketpair, AF_UNIX, SOCK_STREAM, 0, out(8));
    OK(bind, socket(AF_UNIX, SOCK_DGRAM, 0), bytes(ADDRESS, 8), 8);
    OK(connect, sender(), bytes(ADDRESS, 8), 8);
    OK(accept, listener(), out(8), INTS(8));
    OK(accept4, listener(), out(8), INTS(8), 0);
    OK(getsockname, receiver(), out(8), INTS(8));
    OK(getpeername, receiver(), out(8), INTS(8));
    OK(sendto, sender(), zeros(16), 16, 0, bytes(ADDRESS, 8), 8);
    OK(recvfrom, receiver(), out(16), 16, 0, out(8), INTS(8));
    OK(sendmsg, sender(), WORDS(SENT_MESSAGE), 0);
    OK(recvmsg, receiver(), WORDS(RECEIVED_MESSAGE), 0);
    OK(sendmmsg, sender(), MESSAGES(SENT_MESSAGE), 2, 0);
    OK(recvmmsg, receiver(), MESSAGES(RECEIVED_MESSAGE), 2, 0, timeout());
    OK(setsockopt, udp(), SOL_SOCKET, SO_ATTACH_FILTER, filter(), 16);
    OK(setsockopt, shared_udp(), SOL_SOCKET, SO_ATTACH_REUSEPORT_CBPF, filter(), 16);
    OK(setsockopt, udp(), SOL_SOCKET, SO_RCVTIMEO, WORDS(1, 0), 16);
    OK(setsockopt, udp(), SOL_IP, IP_TTL, INTS(9), 4);
    OK(setsockopt, tcp(), SOL_TCP, TCP_NODELAY, INTS(1), 4);
    OK(getsockopt, udp(), SOL_SOCKET, SO_RCVTIMEO, out(16), INTS(16));
    OK(getsockopt, udp(), SOL_IP, IP_TTL, out(4), INTS(4));
    OK(getsockopt, tcp(), SOL_TCP, TCP_CONGESTION, out(16), INTS(16));
}

static void waiting(void) {
    OK(poll, polled(), 2, -1);
    OK(ppoll, polled(), 2, timeout(), all_signals(), 8);
    OK(select, ready_descriptors(), ready_set(), ready_set(), ready_set(), timeout());
    OK(pselect6, ready_descriptors(), ready_set(), ready_set(), ready_set(), timeout(), WORDS(all_signals(), 8));
    OK(epoll_ctl, epoll_create1(0), EPOLL_CTL_ADD, pipe_end(0), INTS(EPOLLIN, 0, 0));
    OK(epoll_wait, events(), out(24), 2, -1);
    OK(epoll_pwait, events(), out(24), 2, -1, all_signals(), 8);
    OK(epoll_pwait2, events(), out(24), 2, timeout(), all_signals(), 8);
    OK(futex, futex_word(0), FUTEX_WAKE, 1);
    OK(futex, futex_word(0), FUTEX_WAKE_BITSET, 1, 0, 0, -1);
    OK(futex, varying(futex_word(gettid())), FUTEX_UNLOCK_PI);
    OK(futex, varying(futex_word(0)), FUTEX_TRYLOCK_PI);
    FAILS(ETIMEDOUT, futex, futex_word(0), FUTEX_WAIT, 0, moment());
    FAILS(ETIMEDOUT, futex, futex_word(0), FUTEX_WAIT_BITSET | FUTEX_PRIVATE_FLAG, 0, moment(), 0, -1);
    OK(futex, varying(futex_word(0)), FUTEX_LOCK_PI, 0, moment());
    NEEDS("FUTEX_LOCK_PI2 (Linux 5.14)") OK(futex, varying(futex_word(0)), FUTEX_LOCK_PI2, 0, moment());
    OK(futex, futex_word(0), FUTEX_REQUEUE, 1, 1, futex_word(0));
    OK(futex, futex_word(0), FUTEX_CMP_REQUEUE, 1, 1, futex_word(0), 0);
    OK(futex, futex_word(0), FUTEX_CMP_REQUEUE_PI, 1, 1, futex_word(0), 0);
    OK(futex, futex_word(0), FUTEX_WAKE_OP, 1, 1, futex_word(0), FUTEX_OP(FUTEX_OP_SET, 7, FUTEX_OP_CMP_EQ, 0));
    FAILS(ETIMEDOUT, futex, futex_word(0), FUTEX_WAIT_REQUEUE_PI, 0, moment(), futex_word(0));
    NEEDS("CONFIG_FUTEX_ROBUST_UNLOCK") {
        OK(futex, futex_word(1), FUTEX_WAKE | FUTEX_PRIVATE_FLAG | FUTEX_ROBUST_UNLOCK, 1, 0, out(8));
        OK(futex, futex_word(1), FUTEX_WAKE_BITSET | FUTEX_ROBUST_UNLOCK, 1, 0, out(8), -1);
        OK(futex, varying(futex_word(gettid())), FUTEX_UNLOCK_PI | FUTEX_ROBUST_UNLOCK, 0, 0, out(8));
    }
}

static void clocks(void) {
    FAILS(EINTR, nanosleep, interrupted_sleep(), varying(out(16)));
    FAILS(EINTR, clock_nanosleep, CLOCK_MONOTONIC, 0, interrupted_sleep(), varying(out(16)));
    ANY(time, varying(out(8)));
    ANY(times, varying(out(32)));
    OK(gettimeofday, varying(out(16)), out(8));
    OK(clock_gettime, CLOCK_MONOTONIC, varying(out(16)));
    OK(clock_getres, CLOCK_MONOTONIC, out(16));
    OK(sched_rr_get_interval, 0, varying(out(16)));
    /* With no mode, these only read the clock. */
    OK(adjtimex, varying(zeros(208)));
    OK(clock_adjtime, CLOCK_REALTIME, varying(zeros(208)));
    OK(getitimer, ITIMER_VIRTUAL, out(32));
    OK(timer_gettime, timer(), out(32));
    OK(timerfd_gettime, timerfd_create(CLOCK_MONOTONIC, 0), out(32));
    OK(setitimer, ITIMER_VIRTUAL, zeros(32), out(32));
    OK(timer_settime, timer(), 0, zeros(32), out(32));
    OK(timerfd_settime, timerfd_create(CLOCK_MONOTONIC, 0), 0, zeros(32), out(32));
    OK(timer_create, CLOCK_MONOTONIC, VALUE(struct sigevent, .sigev_notify = SIGEV_NONE), varying(out(4)));
}

static void signals(void) {
    OK(rt_sigpending, out(8), with_pending_signal());
    FAILS(EINTR, rt_sigsuspend, WORDS(0), with_pending_signal());
    OK(rt_sigtimedwait, WORDS(1 << (SIGUSR1 - 1)), varying(out(128)), timeout(), with_pending_signal());
    OK(rt_sigqueueinfo, getpid(), 0, signal_info());
    OK(pidfd_send_signal, syscall(SYS_pidfd_open, getpid(), 0), 0, signal_info(), 0);
    OK(rt_tgsigqueueinfo, getpid(), gettid(), 0, signal_info());
    OK(signalfd, -1, WORDS(1), 8);
    OK(signalfd4, -1, WORDS(1), 8, 0);
}

static void processes(void) {
    /* The kernel copies all strings before it looks at the file's format. */
    FAILS(ENOEXEC, execve, file_path(), strings(), strings());
    FAILS(ENOEXEC, execveat, HERE, file_path(), strings(), strings(), 0);
    ANY(wait4, exited_child(), out(4), 0, varying(out(144)));
    OK(waitid, P_PID, exited_child(), varying(out(28)), WEXITED, varying(out(144)));
    OK(get_robust_list, 0, varying(out(8)), out(8));
    OK(prctl, PR_GET_PDEATHSIG, varying(out(4)));
    OK(prctl, PR_GET_CHILD_SUBREAPER, out(4));
    OK(prctl, PR_GET_NAME, out(16));
    OK(prctl, PR_SET_NAME, bytes(CONTENT, 15));
    NEEDS("PR_GET_AUXV (Linux 6.4)") OK(prctl, PR_GET_AUXV, varying(out(64)), 64);
    NEEDS("CONFIG_ANON_VMA_NAME") OK(prctl, PR_SET_VMA, PR_SET_VMA_ANON_NAME, ordinary_pages(), PAGE, text("name"));
    /* The kernel copies a filter before it finds that it never returns. */
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    FAILS(EINVAL, prctl, PR_SET_SECCOMP, SECCOMP_MODE_FILTER, WORDS(2, zeros(16)));
    FAILS(EINVAL, seccomp, SECCOMP_SET_MODE_FILTER, 0, WORDS(2, zeros(16)));
    OK(seccomp, SECCOMP_GET_ACTION_AVAIL, 0, INTS(SECCOMP_RET_ALLOW));
    OK(seccomp, SECCOMP_GET_NOTIF_SIZES, 0, out(6));
    OK(arch_prctl, ARCH_GET_FS, varying(out(8)));
    /* The gate uses this register. */
    OK(arch_prctl, ARCH_GET_GS, varying(out(8)));
    NEEDS("permissions for CPU state (Linux 5.16)") {
        OK(arch_prctl, ARCH_GET_XCOMP_SUPP, out(8));
        OK(arch_prctl, ARCH_GET_XCOMP_PERM, out(8));
    }
    OK(getrlimit, RLIMIT_CORE, out(16));
    OK(setrlimit, RLIMIT_CORE, WORDS(0, 0));
    OK(prlimit64, 0, RLIMIT_CORE, WORDS(0, 0), out(16));
    OK(getrusage, RUSAGE_SELF, varying(out(144)));
    NEEDS("performance counters") {
        OK(perf_event_open, bytes(&COUNTER, sizeof COUNTER), 0, -1, -1, 0);
        OK(ioctl, syscall(SYS_perf_event_open, &COUNTER, 0, -1, -1, 0L), PERF_EVENT_IOC_ID, varying(out(8)));
    }
    OK(uname, out(390));
    OK(sysinfo, varying(out(112)));
    OK(sethostname, bytes(CONTENT, 16), 16);
    OK(setdomainname, bytes(CONTENT, 16), 16);
}

static void credentials(void) {
    OK(getresuid, out(4), out(4), out(4));
    OK(getresgid, out(4), out(4), out(4));
    NEEDS("setgroups (root)") {
        OK(setgroups, 2, INTS(1, 2));
        OK(getgroups, with_two_groups(), out(8));
    }
    OK(capget, INTS(_LINUX_CAPABILITY_VERSION_3, 0), out(24));
    OK(capset, INTS(_LINUX_CAPABILITY_VERSION_3, 0), own_capabilities());
    NEEDS("keyrings") {
        ANY(add_key, text("user"), text("weft"), bytes(CONTENT, 16), 16, KEY_SPEC_THREAD_KEYRING);
        ANY(request_key, (key(), text("user")), text("weft"), text("unused"), 0);
        ANY(keyctl, KEYCTL_JOIN_SESSION_KEYRING, text("weft"));
        OK(keyctl, KEYCTL_UPDATE, key(), bytes(CONTENT, 16), 16);
        OK(keyctl, KEYCTL_DESCRIBE, key(), out(key_description_bytes()), key_description_bytes());
        OK(keyctl, KEYCTL_READ, key(), out(16), 16);
        ANY(keyctl, KEYCTL_SEARCH, (key(), KEY_SPEC_THREAD_KEYRING), text("user"), text("weft"), 0);
    }
    NEEDS("Landlock") {
        OK(landlock_create_ruleset, WORDS(1), 8, 0);
        OK(landlock_add_rule, ruleset(8), 1, INTS(1, 0, folder()), 0);
    }
    NEEDS("Landlock for ports (Linux 6.7)") OK(landlock_add_rule, ruleset(16), 2, WORDS(1, 80), 0);
}

static void scheduling(void) {
    OK(sched_getparam, 0, out(4));
    OK(sched_setparam, 0, INTS(0));
    OK(sched_setscheduler, 0, sched_getscheduler(0), INTS(0));
    OK(sched_getattr, 0, varying(out(56)), 56, 0);
    OK(sched_setattr, 0, VALUE(int[PAGE / 4], PAGE, sched_getscheduler(0), 0, 0, getpriority(PRIO_PROCESS, 0)), 0);
    OK(sched_getaffinity, 0, cpu_set_bytes(), out(cpu_set_bytes()));
    OK(sched_setaffinity, 0, cpu_set_bytes(), own_cpus());
    /* The length is unsigned. */
    OK(sched_setaffinity, 0, UINT_MAX, own_cpus());
    OK(getcpu, varying(out(4)), varying(out(4)));
}

static void memory(void) {
    OK(mlock, out(16), 16);
    OK(mlock, unaligned_byte(), 0);
    OK(mlock2, out(16), 16, 0);
    OK(mlock2, unaligned_byte(), 0, 0);
    NEEDS("MADV_POPULATE_READ (Linux 5.14)") {
        OK(madvise, aligned(NULL, 2 * PAGE), PAGE + 1, MADV_POPULATE_READ);
        OK(madvise, aligned(NULL, 2 * PAGE), PAGE + 1, MADV_POPULATE_WRITE);
    }
    OK(mincore, ordinary_pages(), PAGE + 1, out(2));
    NEEDS("CONFIG_NUMA") {
        OK(mbind, ordinary_pages(), PAGE, MPOL_DEFAULT, zeros(128), 1024, 0);
        OK(set_mempolicy, MPOL_DEFAULT, zeros(128), 1024);
        OK(get_mempolicy, varying(out(4)), out(128), 1024, out(1), MPOL_F_NODE | MPOL_F_ADDR);
        OK(migrate_pages, 0, 1024, zeros(128), VALUE(long[16], 1));
        OK(move_pages, 0, 2, WORDS(ordinary_pages(), ordinary_pages() + PAGE), INTS(0, 0), out(8), 0);
    }
    OK(process_vm_readv, getpid(), VECTOR(out), 2, VECTOR(zeros), 2, 0);
    OK(process_vm_writev, getpid(), VECTOR(zeros), 2, VECTOR(out), 2, 0);
}

static void interprocess_communication(void) {
    OK(shmctl, shmget(IPC_PRIVATE, PAGE, 0600), IPC_STAT, varying(out(112)));
    OK(msgctl, message_queue(), IPC_STAT, varying(out(120)));
    OK(semctl, semaphores(1), 0, IPC_STAT, varying(out(104)));
    OK(semctl, semaphores(1), 0, IPC_SET, zeros(104));
    ANY(semctl, semaphores(1), 0, IPC_INFO, out(40));
    ANY(semctl, semaphores(1), 0, SEM_INFO, varying(out(40)));
    ANY(semctl, semaphore_index(), 0, SEM_STAT, varying(out(104)));
    ANY(semctl, semaphore_index(), 0, SEM_STAT_ANY, varying(out(104)));
    OK(semctl, semaphores(32000), 0, GETALL, out(64000));
    OK(semctl, semaphores(32000), 0, SETALL, zeros(64000));
    OK(semop, semaphores(2), VALUE(struct sembuf[], {0, 1, 0}, {1, 1, 0}), 2);
    OK(semtimedop, semaphores(2), VALUE(struct sembuf[], {0, 1, 0}, {1, 1, 0}), 2, timeout());
    OK(msgsnd, message_queue(), WORDS(1, 2, 3), 16, 0);
    OK(msgrcv, message_queue(), out(24), 16, 0, 0);
    OK(mq_open, new_path(), O_RDWR | O_CREAT, 0600, VALUE(struct mq_attr, .mq_maxmsg = 2, .mq_msgsize = 16));
    OK(mq_unlink, posix_queue_path());
    OK(mq_timedsend, posix_queue(), zeros(16), 16, 0, timeout());
    OK(mq_timedreceive, posix_queue(), out(16), 16, out(4), timeout());
    OK(mq_notify, posix_queue(), notification(zeros(32)));
    OK(mq_getsetattr, posix_queue(), zeros(64), out(64));
}

/* The gate has code for these calls, instead of buffers in the table. */
static void outside_the_table(void) {
    OK(rt_sigaction, SIGUSR2, zeros(32), out(32), 8);
    OK(rt_sigprocmask, SIG_BLOCK, WORDS(0), varying(out(8)), 8);
    OK(sigaltstack, WORDS(0, SS_DISABLE, 0), varying(out(24)));
    ANY(clone, THREAD | SET_IDS, 0, varying(out(4)), varying(out(4)));
    ANY(clone, THREAD | CLONE_CHILD_CLEARTID, 0, 0, out(4));
    ANY(clone, CLONE_VM | CLONE_PIDFD | SIGCHLD, 0, out(4));
    ANY(clone3, WORDS(THREAD | SET_IDS, 0, varying(out(4)), varying(out(4)), 0, 0, 0, 0), 64);
    ANY(clone3, WORDS(THREAD | CLONE_CHILD_CLEARTID, 0, out(4), 0, 0, 0, 0, 0), 64);
    ANY(clone3, WORDS(CLONE_VM | CLONE_PIDFD, out(4), 0, 0, SIGCHLD, 0, 0, 0, INTS(30000), 1, 0), 88);
    ANY(set_tid_address, (in_thread(), out(4)));
    OK(set_robust_list, robust_list(in_thread()), 24);
    /* The kernel replaces the -1 by the number of a CPU. */
    OK(rseq, (in_thread(), varying(aligned((int[8]){0, -1}, 32))), 32, 0, 0);
}

void run_cases(void) {
    transfers();
    descriptors();
    file_controls();
    terminal_controls();
    network_controls();
    paths();
    extended_attributes();
    sockets();
    waiting();
    clocks();
    signals();
    processes();
    credentials();
    scheduling();
    memory();
    interprocess_communication();
    outside_the_table();
}
