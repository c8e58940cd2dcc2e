/* Loaded into QEMU, this hands the guest's memory to a manager as Firecracker does: one message with the memory's place
 * as JSON, and the descriptors [userfaultfd, memfd].
 *
 * GUEST_MEMORY_SOCKET is the number of the connected socket, and GUEST_MEMORY_BYTES the size by which the mapping of the
 * guest's memory is recognized. A manager that is gone must not leave a guest that waits for ever, so QEMU ends with it.
 *
 * Copies of a saved guest have mapped one file privately. When a guest gives memory back through its balloon, QEMU punches a
 * hole into the file and drops its mapping. A copy must leave the file as it is, and then read zeros all the same, so fresh
 * memory takes the place of what it gives back. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/userfaultfd.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

/* The headers of Linux before 6.1 lack it. */
#ifndef USERFAULTFD_IOC_NEW
#define USERFAULTFD_IOC_NEW _IO(0xAA, 0x00)
#endif

static size_t guest_bytes;
static int manager = -1;
static int common_file = -1;
static char *copys_memory;

/* QEMU's children must neither load this nor write to the socket. */
__attribute__((constructor)) static void begin(void) {
    const char *bytes = getenv("GUEST_MEMORY_BYTES"), *number = getenv("GUEST_MEMORY_SOCKET");
    if (!bytes || !number) return;
    guest_bytes = strtoull(bytes, NULL, 10);
    manager = atoi(number);
    fcntl(manager, F_SETFD, FD_CLOEXEC);
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    unsetenv("LD_PRELOAD");
    unsetenv("GUEST_MEMORY_BYTES");
    unsetenv("GUEST_MEMORY_SOCKET");
}

static void give_up(const char *doing) {
    fprintf(stderr, "weft: the guest's memory cannot be handed over: %s: %s\n", doing, strerror(errno));
    _exit(70);
}

static int open_userfaultfd(void) {
    int handle = (int)syscall(SYS_userfaultfd, O_CLOEXEC | O_NONBLOCK);
    if (handle >= 0) return handle;
    int device = open("/dev/userfaultfd", O_RDWR | O_CLOEXEC);
    if (device < 0) give_up("userfaultfd");
    handle = ioctl(device, USERFAULTFD_IOC_NEW, O_CLOEXEC | O_NONBLOCK);
    close(device);
    if (handle < 0) give_up("/dev/userfaultfd");
    return handle;
}

static void hand_over(void *memory, int memfd) {
    int uffd = open_userfaultfd();
    struct uffdio_api api = {.api = UFFD_API, .features = UFFD_FEATURE_EVENT_REMOVE};
    if (ioctl(uffd, UFFDIO_API, &api)) give_up("the handshake of userfaultfd");
    struct uffdio_register missing = {.range = {(unsigned long)memory, guest_bytes}, .mode = UFFDIO_REGISTER_MODE_MISSING};
    if (ioctl(uffd, UFFDIO_REGISTER, &missing)) give_up("registering the guest's memory");

    char text[160];
    struct iovec part = {text, (size_t)snprintf(text, sizeof text,
        "[{\"base_host_virt_addr\":%lu,\"size\":%zu,\"offset\":0,\"page_size\":4096}]", (unsigned long)memory, guest_bytes)};
    int descriptors[2] = {uffd, memfd};
    union {
        struct cmsghdr head;
        char space[CMSG_SPACE(sizeof descriptors)];
    } control = {.head = {.cmsg_len = CMSG_LEN(sizeof descriptors), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS}};
    memcpy(CMSG_DATA(&control.head), descriptors, sizeof descriptors);
    struct msghdr message = {.msg_iov = &part, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control.space};
    if (sendmsg(manager, &message, MSG_NOSIGNAL) != (ssize_t)part.iov_len) give_up("sending the descriptors");
    /* The userfaultfd stays open: should the manager end first, faults wait and never read zeros. */
}

void *mmap(void *at, size_t bytes, int protection, int flags, int file, off_t offset) {
    void *mapped = (void *)syscall(SYS_mmap, at, bytes, protection, flags, file, offset);
    if (manager >= 0 && mapped != MAP_FAILED && bytes == guest_bytes && file >= 0 && (protection & PROT_WRITE)) {
        hand_over(mapped, file);
        if (flags & MAP_PRIVATE) {
            common_file = file;
            copys_memory = mapped;
        }
        manager = -1; /* The number stays open, so that the manager sees the end of QEMU. */
    }
    return mapped;
}

void *mmap64(void *at, size_t bytes, int protection, int flags, int file, off_t offset) {
    return mmap(at, bytes, protection, flags, file, offset);
}

int madvise(void *at, size_t bytes, int advice) {
    int result = (int)syscall(SYS_madvise, at, bytes, advice);
    char *start = at;
    if (result || advice != MADV_DONTNEED || !copys_memory || start < copys_memory || start >= copys_memory + guest_bytes)
        return result;
    int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE | MAP_FIXED;
    void *fresh = (void *)syscall(SYS_mmap, at, bytes, PROT_READ | PROT_WRITE, flags, -1, (off_t)0);
    /* The kernel limits the number of mappings. Beyond it, a copy keeps the memory, filled with zeros. */
    if (fresh == MAP_FAILED) memset(at, 0, bytes);
    return 0;
}

int fallocate(int file, int mode, off_t offset, off_t bytes) {
    if (file == common_file && (mode & FALLOC_FL_PUNCH_HOLE)) return 0;
    return (int)syscall(SYS_fallocate, file, mode, offset, bytes);
}

int fallocate64(int file, int mode, off_t offset, off_t bytes) {
    return fallocate(file, mode, offset, bytes);
}
