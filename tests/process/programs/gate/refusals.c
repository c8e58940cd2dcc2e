/* What the gate refuses or reports. These cases differ from their native runs, and their names say so. */
#include "cases.h"

#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/uio.h>

/* The gate does not know this ioctl. */
static long get_owner(int *owner) { return outcome(ioctl(socket(AF_INET, SOCK_DGRAM, 0), SIOCGPGRP, owner)); }

CASE(reported_unknown_ioctl) {
    int *owner = evicted(PAGE);
    /* An ioctl is no cancellation point, and leaves errno alone. */
    pthread_cancel(pthread_self()), errno = 0;
    long result = get_owner(owner), error = errno;
    pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, 0), SHOW(result), SHOW(error), SHOW(*owner);
    /* Neither dropped pages nor new ones may be missing from now on. */
    madvise(owner, PAGE, MADV_DONTNEED), SHOW(get_owner(owner));
    char *more = calloc(2, BALLAST);
    memset(more, 1, BALLAST), SHOW(get_owner((void *)(more + BALLAST + PAGE))), SHOW(digest(ballast, BALLAST));
}

/* No fork handler runs, so the child must get all memory. It forks again in the usual way. */
CASE(reported_raw_clone) {
    int status;
    if (syscall(SYS_clone, SIGCHLD, 0, 0, 0, 0) == 0) {
        if (fork() != 0) wait(0);
        SHOW(digest(ballast, BALLAST)), _exit(0);
    }
    wait(&status), SHOW(status);
}

/* The child has no pager of its own. */
CASE(reported_in_forked_child) {
    if (fork() == 0) SHOW(get_owner((void *)ballast)), SHOW(digest(ballast, BALLAST)), _exit(0);
    wait(0);
}

CASE(reported_too_large) {
    ballast = memset(malloc(128 * MIB), 1, 128 * MIB);
    SHOW(get_owner(evicted(PAGE))), SHOW(memcmp(ballast, ballast + 1, 128 * MIB - 1));
    syscall(SYS_clone, SIGCHLD, 0, 0, 0, 0);
}

/* MADV_DONTFORK fails, as it can at vm.max_map_count. */
CASE(reported_failed_fork_advice) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_madvise, 0, 3),
        BPF_STMT(BPF_LD | BPF_ABS, offsetof(struct seccomp_data, args[2])),
        BPF_JUMP(BPF_JMP | BPF_JEQ, MADV_DONTFORK, 0, 1),
        BPF_STMT(BPF_RET, SECCOMP_RET_ERRNO | EAGAIN),
        BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
    };
    CHECK(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0);
    CHECK(prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){6, rules}) == 0);
    if (fork() != 0) wait(0);
}

/* The gate does not know that the kernel writes to this buffer, so the pointer looks valid. */
CASE(reported_fault) {
    char *buffer = evicted(PAGE);
    mprotect(buffer, PAGE, PROT_READ);
    for (int round = 0; round < 2; round++) SHOW(outcome(syscall(SYS_uname, buffer)));
}

CASE(reported_refusals) {
    char byte, settings[120] = "";
    struct iovec vector = {&byte, 1};
    SHOW(outcome(syscall(SYS_io_uring_setup, 1, settings)));
    SHOW(outcome(process_vm_readv(getppid(), &vector, 1, &vector, 1, 0)));
}
