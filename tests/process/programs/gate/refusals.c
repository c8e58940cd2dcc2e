/* What the gate refuses or reports. These cases differ from their native runs, and their names say so. */
#include "cases.h"

#include <linux/ethtool.h>
#include <linux/sockios.h>
#include <net/if.h>
#include <sys/ioctl.h>
#include <sys/uio.h>

/* This ioctl follows a pointer in its argument. */
static long link_state(struct ethtool_value *value) {
    struct ifreq request = {.ifr_name = "lo", .ifr_data = (void *)value};
    return outcome(ioctl(socket(AF_INET, SOCK_DGRAM, 0), SIOCETHTOOL, &request));
}

CASE(reported_unknown_ioctl) {
    struct ethtool_value *value = evicted(PAGE);
    value->cmd = ETHTOOL_GLINK, evict(value, PAGE);
    /* An ioctl is no cancellation point, and leaves errno alone. */
    pthread_cancel(pthread_self()), errno = 0;
    long result = link_state(value), error = errno;
    pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, 0), SHOW(result), SHOW(error), SHOW(value->data);
    /* Neither dropped pages nor new ones may be missing from now on. The kernel reads zeros there, which is no command. */
    madvise(value, PAGE, MADV_DONTNEED), SHOW(link_state(value));
    char *more = calloc(2, BALLAST);
    memset(more, 1, BALLAST), SHOW(link_state((void *)(more + BALLAST + PAGE))), SHOW(digest(ballast, BALLAST));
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
    if (fork() == 0) SHOW(link_state((void *)ballast)), SHOW(digest(ballast, BALLAST)), _exit(0);
    wait(0);
}

CASE(reported_too_large) {
    ballast = memset(malloc(128 * MIB), 1, 128 * MIB);
    SHOW(link_state(evicted(PAGE)));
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
