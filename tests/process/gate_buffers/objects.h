/* The files, sockets and other objects that the cases use. Each function makes a new one, and the harness closes it. */

#include <fcntl.h>
#include <linux/capability.h>
#include <linux/filter.h>
#include <linux/futex.h>
#include <linux/keyctl.h>
#include <linux/perf_event.h>
#include <mqueue.h>
#include <net/if.h>
#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/msg.h>
#include <sys/sem.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <sys/xattr.h>
#include <unistd.h>

#include "harness.h"

/* Every file, pipe, socket and queue with content has these 16 bytes. */
#define CONTENT "0123456789abcdef"
#define ATTRIBUTE "user.weft"
/* An abstract address of 8 bytes, with its family. */
#define ADDRESS "\1\0\0weft!"

/* Files. The functions that end in `_path` return a buffer. */

static const char *new_name(void) {
    static char name[32];
    static int made;
    snprintf(name, sizeof name, "%08x-%04x", getpid(), made++);
    return name;
}

static long file_named(const char *name) {
    int file = open(name, O_RDWR | O_CREAT, 0700);
    pwrite(file, CONTENT, 16, 0);
    fsetxattr(file, ATTRIBUTE, CONTENT, 16, 0);
    return file;
}

static long file(void) { return file_named(new_name()); }
static long new_path(void) { return text(new_name()); }

static long file_path(void) {
    const char *name = new_name();
    close(file_named(name));
    return text(name);
}

static long folder_path(void) {
    const char *name = new_name();
    mkdir(name, 0700);
    return text(name);
}

static long link_path(void) {
    const char *name = new_name();
    symlink(CONTENT, name);
    return text(name);
}

static long mount_path(void) {
    long path = folder_path();
    syscall(SYS_mount, "none", path, "tmpfs", 0L, NULL);
    return path;
}

/* The longest options that `mount` takes. Without their last byte they are invalid. */
static long mount_options(void) {
    char options[PAGE - 1];
    memset(options, ',', sizeof options);
    memcpy(options + sizeof options - 6, "mode=7", 6);
    return bytes(options, sizeof options);
}

/* The size of a file's handle. */
static long handle_bytes(void) {
    unsigned handle[2 + 32] = {128}, mount;
    syscall(SYS_name_to_handle_at, AT_FDCWD, ".", handle, &mount, 0);
    return handle[0];
}

static long handle(void) {
    unsigned content[2 + 32] = {handle_bytes()};
    return varying(bytes(content, 8 + content[0]));
}

static long folder(void) { return open(".", O_RDONLY); }
static long folder_name_bytes(void) { return syscall(SYS_getcwd, (char[PAGE]){0}, (long)PAGE); }
static long attribute_list_bytes(void) { return flistxattr(file(), NULL, 0) ?: 1; }
static long file_on_disk(void) { return open("/proc/self/exe", O_RDONLY); }
static long disk(void) { return open(block_device, O_RDONLY); }

static long pipe_end(int end) {
    int ends[2];
    pipe(ends);
    write(ends[1], CONTENT, 16);
    return ends[end];
}

/* Terminals */

static int other_side;

/* The controlling terminal of this process. */
static long terminal(void) {
    other_side = open("/dev/ptmx", O_RDWR | O_NOCTTY);
    ioctl(other_side, TIOCSPTLCK, &(int){0});
    int file = ioctl(other_side, TIOCGPTPEER, O_RDWR | O_NOCTTY);
    signal(SIGHUP, SIG_IGN);
    setsid();
    ioctl(file, TIOCSCTTY, 0);
    return file;
}

static long terminal_master(void) { return terminal(), other_side; }

/* Sockets */

static long named_socket(int type) {
    int file = socket(AF_UNIX, type, 0);
    bind(file, (struct sockaddr *)ADDRESS, 8);
    listen(file, 1);
    return file;
}

/* A listener, and a client with an address of 8 bytes that has connected. */
static long listener(void) {
    int file = named_socket(SOCK_STREAM), client = socket(AF_UNIX, SOCK_STREAM, 0);
    bind(client, (struct sockaddr *)"\1\0\0other", 8);
    connect(client, (struct sockaddr *)ADDRESS, 8);
    return file;
}

static long sender(void) { return named_socket(SOCK_DGRAM), socket(AF_UNIX, SOCK_DGRAM, 0); }

/* A socket at which two datagrams with credentials have arrived. It is connected to itself. */
static long receiver(void) {
    int file = named_socket(SOCK_DGRAM);
    setsockopt(file, SOL_SOCKET, SO_PASSCRED, &(int){1}, sizeof(int));
    connect(file, (struct sockaddr *)ADDRESS, 8);
    write(file, CONTENT, 16), write(file, CONTENT, 16);
    return file;
}

static long tcp(void) { return socket(AF_INET, SOCK_STREAM, 0); }
static long udp(void) { return socket(AF_INET, SOCK_DGRAM, 0); }
static long loopback(void) { return VALUE(struct ifreq, .ifr_name = "lo", .ifr_ifindex = 1); }
static long filter(void) { return WORDS(2, VALUE(struct sock_filter[], {.code = BPF_LD}, {.code = BPF_RET})); }

static long shared_udp(void) {
    int file = udp();
    setsockopt(file, SOL_SOCKET, SO_REUSEPORT, &(int){1}, sizeof(int));
    return file;
}

/* A control message that passes the standard output. */
static long rights(void) { return INTS(20, 0, SOL_SOCKET, SCM_RIGHTS, 1); }

#define VECTOR(buffer) WORDS(buffer(6), 6, buffer(10), 10)
/* The fields of a `struct msghdr`. */
#define SENT_MESSAGE bytes(ADDRESS, 8), 8, VECTOR(zeros), 2, rights(), 20, 0
#define RECEIVED_MESSAGE out(8), 8, VECTOR(out), 2, varying(out(28)), 28, 0
/* The kernel does not touch the padding at the end of the last `struct mmsghdr`. */
#define MESSAGES(fields) bytes((long[]){fields, 0, fields, 0}, 124)

/* Waiting */

/* Makes descriptor 100 ready, so that a set for `select` has two words. Returns the number of descriptors. */
static long ready_descriptors(void) { return dup2(file(), 100) + 1; }
static long ready_set(void) { return WORDS(0, 1L << (100 - 64)); }
static long polled(void) { return INTS(file(), POLLIN, file(), POLLOUT); }

/* An epoll instance with two events. */
static long events(void) {
    int file = epoll_create1(0);
    for (int each = 0; each < 2; each++)
        epoll_ctl(file, EPOLL_CTL_ADD, pipe_end(0), &(struct epoll_event){EPOLLIN, {0}});
    return file;
}

static long futex_word(int value) { return aligned(&value, sizeof value); }
static long moment(void) { return WORDS(0, 1000); }
static long timeout(void) { return varying(WORDS(100, 0)); }
static long all_signals(void) { return WORDS(-1); }

static long timer(void) {
    int id;
    syscall(SYS_timer_create, CLOCK_MONOTONIC, NULL, &id);
    return id;
}

/* Signals */

static void ignore(int signal) { (void)signal; }

/* Makes SIGUSR1 pending. Returns the size of a signal set. */
static long with_pending_signal(void) {
    signal(SIGUSR1, ignore);
    syscall(SYS_rt_sigprocmask, SIG_BLOCK, &(long){1 << (SIGUSR1 - 1)}, NULL, 8L);
    raise(SIGUSR1);
    return 8;
}

/* A long time to sleep, which a signal cuts short. The signal repeats, because one may come before the call. */
static long interrupted_sleep(void) {
    signal(SIGALRM, ignore);
    syscall(SYS_setitimer, ITIMER_REAL, (long[]){0, 20000, 0, 20000}, NULL);
    return WORDS(100, 0);
}

/* The kernel reads all 128 bytes only if it does not know the code. */
static long signal_info(void) { return VALUE(int[32], 0, 0, -100); }

/* Processes */

static long exited_child(void) {
    int child = vfork();
    if (child == 0) _exit(7);
    return child;
}

static long strings(void) { return WORDS(text("A=first"), text("B=second"), 0); }

/* A list with one robust mutex that this thread holds, and another that it is about to release. */
static long robust_list(long owner) {
    long held = varying(futex_word(owner)), pending = varying(futex_word(owner)), entry = aligned(NULL, 8);
    long head = aligned((long[]){entry, held - entry, pending - (held - entry)}, 24);
    memcpy((void *)entry, &head, sizeof head);
    return head;
}

static long cpu_set_bytes(void) { return syscall(SYS_sched_getaffinity, 0, 1024, (char[1024]){0}); }

static long own_cpus(void) {
    char set[1024];
    return bytes(set, syscall(SYS_sched_getaffinity, 0, sizeof set, set));
}

static long own_capabilities(void) {
    int sets[6];
    syscall(SYS_capget, (int[]){_LINUX_CAPABILITY_VERSION_3, 0}, sets);
    return bytes(sets, sizeof sets);
}

static const struct perf_event_attr COUNTER = {PERF_TYPE_SOFTWARE, sizeof COUNTER, .exclude_kernel = 1};

static long key(void) { return syscall(SYS_add_key, "user", "weft", CONTENT, 16L, KEY_SPEC_THREAD_KEYRING); }

static long key_description_bytes(void) {
    long len = syscall(SYS_keyctl, KEYCTL_DESCRIBE, key(), NULL, 0L);
    return len > 0 ? len : 1;
}

static long with_two_groups(void) { return syscall(SYS_setgroups, 2, (int[]){1, 2}) == 0 ? 2 : -1; }
static long ruleset(long len) { return syscall(SYS_landlock_create_ruleset, (long[]){1, 1}, len, 0); }

/* Two resident pages that are never evicted. */
static long ordinary_pages(void) {
    static _Alignas(PAGE) char pages[2 * PAGE];
    return (long)memset(pages, 1, sizeof pages);
}

/* System V and POSIX IPC */

static long semaphores(int count) { return semget(IPC_PRIVATE, count, 0600); }

/* The index of a set for SEM_STAT, which is the highest in use. */
static long semaphore_index(void) { return semaphores(1), semctl(0, 0, SEM_INFO, &(struct seminfo){0}); }

static long message_queue(void) {
    int id = msgget(IPC_PRIVATE, 0600);
    msgsnd(id, "\1\0\0\0\0\0\0\0" CONTENT, 16, 0);
    return id;
}

static long posix_queue_named(const char *name) {
    int file = syscall(SYS_mq_open, name, O_RDWR | O_CREAT, 0600, &(struct mq_attr){.mq_maxmsg = 2, .mq_msgsize = 16});
    syscall(SYS_mq_timedsend, file, CONTENT, 16L, 3, NULL);
    return file;
}

static long posix_queue(void) { return posix_queue_named(new_name()); }

/* The kernel sends the cookie to a netlink socket. */
static long notification(long cookie) {
    int file = socket(AF_NETLINK, SOCK_RAW, 0);
    return VALUE(struct sigevent, .sigev_value.sival_ptr = (void *)cookie, .sigev_signo = file,
                 .sigev_notify = SIGEV_THREAD);
}

static long posix_queue_path(void) {
    const char *name = new_name();
    posix_queue_named(name);
    return text(name);
}
