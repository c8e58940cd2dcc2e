/* Reads and writes that are larger than local memory, race with eviction, or have bad pointers. */
#include "cases.h"

#include <netinet/in.h>
#include <sys/ioctl.h>
#include <sys/random.h>
#include <sys/uio.h>

/* Whether the process has stayed near its limit, which a buffer that is pinned whole would exceed. */
static void show_peak(void) {
    char text[4096] = "";
    CHECK(read(open("/proc/self/status", O_RDONLY), text, sizeof text - 1) > 0);
    SHOW(!getenv("WEFT_RUN") || getenv("JOB_FITS") || atol(strstr(text, "VmHWM:") + 6) < 52 << 10);
}

CASE(large_files) {
    enum { LEN = 64 * MIB };
    unsigned char *copy = malloc(LEN);
    int file = scratch_file(0);
    struct iovec parts[] = {{"head", 4}, {ballast, 0}, {ballast + 5, BALLAST - 5}, {ballast, 3 * MIB + 1}};
    SHOW(outcome(write(file, ballast, BALLAST))), SHOW(outcome(writev(file, parts, 4)));
    SHOW(outcome(pwritev2(file, parts, 3, -1, 0))), SHOW(outcome(pwrite(file, ballast, 2 * MIB, 11)));
    SHOW(outcome(pread(file, copy, LEN, 3))), SHOW(digest(copy, LEN));
    SHOW(outcome(preadv(file, (struct iovec[]){{copy + LEN / 2, LEN / 2}, {copy, LEN / 2}}, 2, 30 * MIB)));
    SHOW(digest(copy, LEN)), SHOW(lseek(file, 0, SEEK_CUR));
    SHOW(outcome(getrandom(copy, LEN, 0))), show_peak();
}

static void *send_ballast(void *file) {
    CHECK(write((long)file, ballast, BALLAST) == BALLAST);
    return 0;
}

CASE(large_streams) {
    unsigned char *copy = malloc(BALLAST);
    for (int way = 0; way < 2; way++) {
        int ends[2];
        pthread_t sender;
        CHECK((way ? socketpair(AF_UNIX, SOCK_STREAM, 0, ends) : pipe(ends)) == 0);
        fcntl(ends[1], F_SETPIPE_SZ, MIB);
        pthread_create(&sender, 0, send_ballast, (void *)(long)ends[1]);
        long done = way ? recv(ends[0], copy, BALLAST, MSG_WAITALL) : 0;
        while (!way && done < BALLAST) done += read(ends[0], copy + done, BALLAST - done);
        pthread_join(sender, 0), SHOW(done), SHOW(digest(copy, BALLAST));
    }
    show_peak();
}

static volatile pid_t receiver;

static void *send_and_reset(void *file) {
    CHECK(write((long)file, ballast, MIB) == MIB);
    for (int queued = 1; queued; usleep(1000)) ioctl((long)file, TIOCOUTQ, &queued);
    await_call(&receiver, SYS_recvfrom), close((long)file);
    return 0;
}

/* The stream breaks at the end of a piece. One of the two calls must report that. */
CASE(reset_is_no_clean_end) {
    int ends[2];
    pthread_t sender;
    struct sockaddr_in address = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(bind(listener, &address, sizeof address) == 0 && listen(listener, 1) == 0);
    CHECK(getsockname(listener, &address, &(socklen_t){sizeof address}) == 0);
    CHECK(connect(ends[0] = socket(AF_INET, SOCK_STREAM, 0), &address, sizeof address) == 0);
    /* Closing the socket then resets its peer. */
    setsockopt(ends[1] = accept(listener, 0, 0), SOL_SOCKET, SO_LINGER, &(struct linger){1, 0}, sizeof(struct linger));
    receiver = gettid();
    pthread_create(&sender, 0, send_and_reset, (void *)(long)ends[1]);
    long first = outcome(recv(ends[0], ballast + 2 * MIB, 4 * MIB, MSG_WAITALL));
    SHOW(first == -ECONNRESET || outcome(recv(ends[0], ballast, 1, 0)) == -ECONNRESET);
}

static int source;

static void *read_randomly(void *number) {
    enum { PART = BALLAST / 4, LEN = 3 * PAGE };
    unsigned seed = (long)number;
    for (int round = 0; round < (is_stressed() ? 50 : 2000); round++) {
        long at = (long)number * PART + rand_r(&seed) % (PART - LEN);
        CHECK(pread(source, ballast + at, LEN, at) == LEN);
    }
    return 0;
}

CASE(reads_race_with_eviction) {
    pthread_t threads[4];
    CHECK(write(source = scratch_file(0), ballast, BALLAST) == BALLAST);
    for (long each = 0; each < 4; each++) pthread_create(&threads[each], 0, read_randomly, (void *)each);
    for (long each = 0; each < 4; each++) pthread_join(threads[each], 0);
    SHOW(digest(ballast, BALLAST));
}

static volatile pid_t reader;
static int ends[2];

static void *read_into(void *buffer) {
    reader = gettid();
    SHOW(outcome(read(ends[0], buffer, PAGE)));
    return 0;
}

/* The buffer is ordinary memory that was never touched when the call begins, and is handed to the pager while it waits. */
CASE(paging_begins_during_a_call) {
    pthread_t thread;
    char *buffer = mmap(0, MIB, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(pipe(ends) == 0);
    pthread_create(&thread, 0, read_into, buffer + MIB / 2);
    await_call(&reader, SYS_read);
    (void)evicted(4 * MIB);
    CHECK(write(ends[1], "late", 4) == 4);
    pthread_join(thread, 0);
}

CASE(bad_pointers) {
    char *hole = evicted(3 * PAGE) + PAGE, *volatile bad = (char *)16;
    int file = scratch_file(0);
    sigset_t all;
    mprotect(hole, PAGE, PROT_NONE);
    for (int round = 0; round < 2; round++, sigfillset(&all), sigprocmask(SIG_BLOCK, &all, 0)) {
        SHOW(outcome(writev(file, (void *)bad, 2))), SHOW(outcome(writev(file, (void *)hole, 2)));
        SHOW(outcome(write(file, hole, 9))), SHOW(outcome(write(file, hole - PAGE, 2 * MIB)));
        SHOW(outcome(open(hole - 9, O_RDONLY))), SHOW(outcome(syscall(SYS_execve, "/bin/sh", bad, 0)));
        SHOW(outcome(syscall(SYS_rt_sigaction, SIGUSR1, hole, 0, 8))), SHOW(outcome(syscall(SYS_sigaltstack, 0, bad)));
        SHOW(outcome(syscall(SYS_clone3, hole, 88))), SHOW(outcome(syscall(100000)));
        SHOW(outcome(syscall(SYS_statx, 0, 0, 0, 0xfff, 0)));
    }
}
