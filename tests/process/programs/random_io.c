/* Random large and small I/O on shared files, pipes and sockets, with signals and resource limits.
 * Arguments: FIRST_SEED COUNT. Each seed prints one line, with only what the kernel guarantees whatever the timing. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(condition) ((condition) ? (void)0 : (printf("%s: %m\n", #condition), exit(1)))
#define SHOW(name, value) printf(" %s=%ld", name, (long)(value))

enum { PAGE = 4096, MIB = 1 << 20, WORKERS = 3, AREA = 8 * MIB, LARGEST = 6 * MIB };
enum form { PLAIN, VECTOR, FLAGGED, AT_OFFSET, VECTOR_AT_OFFSET, SOCKET, MESSAGE };

/* Each worker has an area of random bytes to write. The last one is read into. */
static char *areas[WORKERS + 1];
static _Thread_local unsigned state;
static _Atomic int signals[NSIG], descriptors_received;
static int has_timer, file, ends[2];

static long below(long bound) { return rand_r(&state) % bound; }

/* Often a multiple of 1 MiB or next to one. */
static long random_size(void) {
    switch (below(5)) {
    case 0: return 16 + below(3 * PAGE);
    case 1: return MIB + below(LARGEST - MIB);
    case 2: return (1 + below(5)) * MIB + below(3) - 1;
    default: return (2 + below(4)) * MIB;
    }
}

static long digest(const char *bytes, long len) {
    uint64_t sum = 0, word;
    for (long at = 0; at + 8 <= len; at += 8) memcpy(&word, bytes + at, 8), sum = sum * 31 + word;
    for (long at = len / 8 * 8; at < len; at++) sum = sum * 31 + bytes[at];
    return sum % 1000000007;
}

static void count_signal(int signal) { signals[signal]++; }

static void limit(int resource, rlim_t most) {
    struct rlimit limits;
    CHECK(getrlimit(resource, &limits) == 0);
    limits.rlim_cur = most < limits.rlim_max ? most : limits.rlim_max;
    CHECK(setrlimit(resource, &limits) == 0);
}

static int new_file(int flags) {
    int made = open("data", O_CREAT | O_EXCL | O_RDWR, 0600);
    CHECK(made >= 0 && unlink("data") == 0);
    fcntl(made, F_SETFL, flags);
    return made;
}

/* One call. Returns its count or its negative error number. `extra` is the offset or the flags. */
static long transfer(int to, int reads, enum form form, char *at, long len, long extra) {
    long first = below(len + 1) & -PAGE, second = below(len - first + 1) & -PAGE, result = -1;
    struct iovec parts[] = {{at, first}, {at, 0}, {at + first, second}, {at + first + second, len - first - second}};
    struct msghdr message = {.msg_iov = parts, .msg_iovlen = 4, .msg_flags = MSG_TRUNC};
    switch (form) {
    case PLAIN: result = reads ? read(to, at, len) : write(to, at, len); break;
    case VECTOR: result = (reads ? readv : writev)(to, parts, 4); break;
    case FLAGGED: result = (reads ? preadv2 : pwritev2)(to, parts, 4, -1, extra); break;
    case AT_OFFSET: result = reads ? pread(to, at, len, extra) : pwrite(to, at, len, extra); break;
    case VECTOR_AT_OFFSET: result = (reads ? preadv : pwritev)(to, parts, 4, extra); break;
    case SOCKET: result = reads ? recv(to, at, len, extra) : send(to, at, len, extra); break;
    case MESSAGE:
        result = reads ? recvmsg(to, &message, extra) : sendmsg(to, &message, extra);
        CHECK(!reads || result < 0 || message.msg_flags == 0);
    }
    return result < 0 ? -errno : result;
}

static long (*work)(int worker);
static unsigned first_state;

static void *begin_worker(void *worker) {
    state = first_state + (long)worker;
    return (void *)work((long)worker);
}

/* Runs workers as threads or processes, and returns the sum of their results, which are small. */
static long in_parallel(long (*body)(int), int count, int forks) {
    pthread_t threads[WORKERS + 1];
    long sum = 0;
    work = body, first_state = rand_r(&state);
    for (long worker = 0; worker < count; worker++) {
        if (!forks) CHECK(pthread_create(&threads[worker], 0, begin_worker, (void *)worker) == 0);
        else if (fork() == 0) _exit((long)begin_worker((void *)worker));
    }
    for (int worker = 0, status = -1; worker < count; worker++) {
        void *result = 0;
        if (forks) TEMP_FAILURE_RETRY(wait(&status)), CHECK(WIFEXITED(status));
        else pthread_join(threads[worker], &result);
        sum += forks ? WEXITSTATUS(status) : (long)result;
    }
    return sum;
}

/* Every result and position of one thread, with a limit on the size, append mode, direct I/O or a bad page. */
static void calls_on_a_file(void) {
    int flags = (int[]){0, 0, O_APPEND, O_DIRECT}[below(4)];
    file = new_file(flags);
    if (below(2)) limit(RLIMIT_FSIZE, flags == O_DIRECT ? below(9) * MIB : random_size() * below(3));
    if (below(8) == 0) limit(RLIMIT_NOFILE, 32);
    for (int step = 0; step < 5; step++) {
        int reads = step > 0 && below(2), form = below(SOCKET), is_bad = flags != O_DIRECT && below(8) == 0;
        long len = random_size(), extra = form == FLAGGED ? RWF_APPEND * below(2) : below(4) * MIB;
        char *at = areas[reads ? WORKERS : 0], *bad = at + below(4) * MIB;
        if (below(2)) lseek(file, below(4) * MIB, SEEK_SET);
        if (is_bad) CHECK(mprotect(bad, PAGE, PROT_NONE) == 0);
        struct stat before;
        CHECK(fstat(file, &before) == 0);
        long result = transfer(file, reads, form, at, len, extra);
        /* On some kernels, tmpfs extends a file to the offset of a write that has copied nothing. */
        if (!reads && result == -EFAULT) CHECK(ftruncate(file, before.st_size) == 0);
        if (is_bad) CHECK(mprotect(bad, PAGE, PROT_READ | PROT_WRITE) == 0);
        printf(" [%s %d of %ld, flags %o%s]", reads ? "read" : "write", form, len, flags, is_bad ? ", bad page" : "");
        SHOW("result", result), SHOW("position", lseek(file, 0, SEEK_CUR)), SHOW("SIGXFSZ", signals[SIGXFSZ]);
        if (reads && result > 0) SHOW("digest", digest(at, result));
        /* write(2): after a failed direct write, any part of the data may be in the file. */
        if (!reads && result == -EINVAL && flags == O_DIRECT) CHECK(ftruncate(file, 0) == 0);
    }
    long len = lseek(file, 0, SEEK_END);
    char *content = mmap(0, len + 1, PROT_READ, MAP_SHARED, file, 0);
    SHOW("length", len), SHOW("content", digest(content, len));
    munmap(content, len + 1), close(file);
}

/* A worker's records are the start of its area. */
static long record_bytes[WORKERS];
static int next_file;

static void choose_records(int are_equal) {
    for (int each = 0; each < WORKERS; each++) record_bytes[each] = each && are_equal ? *record_bytes : random_size();
}

/* The number of whole records at the start of a file, which this closes. */
static long count_records(int in) {
    long len = lseek(in, 0, SEEK_END), at = 0, count = 0;
    char *content = mmap(0, len + 1, PROT_READ, MAP_SHARED, in, 0);
    for (int worker = 0; worker < WORKERS; worker++)
        if (record_bytes[worker] <= len - at && !memcmp(content + at, areas[worker], record_bytes[worker]))
            at += record_bytes[worker], count++, worker = -1;
    munmap(content, len + 1), close(in);
    return count;
}

static long write_records(int worker) {
    if (worker == WORKERS) return usleep(below(9000)), dup2(next_file, file) != file;
    long len = record_bytes[worker], failed = 0;
    for (int each = 0; each < (len < MIB ? 20 : 2); each++, usleep(below(500)))
        failed += transfer(file, 0, below(AT_OFFSET), areas[worker], len, 0) != len;
    return failed;
}

/* A fourth thread may replace the descriptor meanwhile, as when a log is rotated. */
static void writers_of_one_descriptor(void) {
    int flags = O_APPEND * below(2), forks = below(3) == 0, first_file = new_file(flags);
    file = dup(first_file), next_file = new_file(flags), choose_records(0);
    SHOW("flags", flags), SHOW("forks", forks);
    SHOW("failed", in_parallel(write_records, WORKERS + (!forks && below(2)), forks));
    SHOW("records", count_records(first_file) + count_records(next_file)), close(file);
}

static long overwrite(int worker) {
    return transfer(file, 0, AT_OFFSET + below(2), areas[worker], *record_bytes, 0) != *record_bytes;
}

static void writers_of_one_range(void) {
    file = new_file(0), choose_records(1);
    SHOW("failed", in_parallel(overwrite, WORKERS, 0)), SHOW("records", count_records(file));
}

static long digests[WORKERS];

static long read_records(int worker) {
    char *record = malloc(*record_bytes);
    long whole = 0;
    for (long len; (len = transfer(file, 1, below(AT_OFFSET), record, *record_bytes, 0)) > 0;)
        for (long each = 0, found = digest(record, len); each < WORKERS; each++) whole += found == digests[each];
    return free(record), whole;
}

static void readers_of_one_descriptor(void) {
    file = new_file(0), choose_records(1);
    for (int each = 0; each < WORKERS; each++) {
        CHECK(write(file, areas[each], *record_bytes) == *record_bytes);
        digests[each] = digest(areas[each], *record_bytes);
    }
    lseek(file, 0, SEEK_SET);
    SHOW("records", in_parallel(read_records, WORKERS, below(3) == 0));
    SHOW("position", lseek(file, 0, SEEK_CUR)), close(file);
}

static enum { PIPE, UNIX, TCP } kind;

static void connect_ends(int wanted) {
    SHOW("kind", kind = wanted);
    if (kind != TCP) return CHECK((kind == PIPE ? pipe(ends) : socketpair(AF_UNIX, SOCK_STREAM, 0, ends)) == 0);
    struct sockaddr_in address = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(bind(listener, &address, sizeof address) == 0 && listen(listener, 1) == 0);
    CHECK(getsockname(listener, &address, &(socklen_t){sizeof address}) == 0);
    CHECK(connect(ends[1] = socket(AF_INET, SOCK_STREAM, 0), &address, sizeof address) == 0 || errno == EINTR);
    CHECK((ends[0] = TEMP_FAILURE_RETRY(accept(listener, 0, 0))) >= 0), close(listener);
}

static enum form stream_form(void) { return kind != PIPE && below(2) ? SOCKET + below(2) : below(AT_OFFSET); }

/* Worker 0 receives an area, and worker 1 sends it. Returns the number of calls that were short without a reason. */
static long move_area(int worker) {
    long wrong = 0;
    for (long done = 0, result; done < AREA; done += result > 0 ? result : 0) {
        long len = random_size(), form = stream_form(), reads = worker == 0;
        int flags = form < SOCKET ? 0 : (int[]){0, MSG_DONTWAIT, reads ? MSG_WAITALL : MSG_NOSIGNAL}[below(3)];
        if (len > AREA - done) len = AREA - done;
        result = transfer(ends[worker], reads, form, areas[reads ? WORKERS : 1] + done, len, flags);
        CHECK(result > 0 || (result == -EINTR && has_timer) || (result == -EAGAIN && flags == MSG_DONTWAIT));
        wrong += result != len && !has_timer && (reads ? flags == MSG_WAITALL : flags != MSG_DONTWAIT);
    }
    return wrong;
}

static void stream(void) {
    connect_ends(below(3)), memset(areas[WORKERS], 0, AREA);
    SHOW("short", in_parallel(move_area, 2, 0)), SHOW("digest", digest(areas[WORKERS], AREA));
    close(ends[0]), close(ends[1]);
}

/* Two workers write to one stream. Their bytes may be interleaved, but none is lost or repeated. */
static long share_stream(int worker) {
    long len = worker ? record_bytes[worker] : record_bytes[1] + record_bytes[2], sum = 0;
    for (long done = 0, result; done < len; done += result > 0 ? result : 0) {
        char *at = worker ? areas[worker] + done : areas[WORKERS];
        result = transfer(ends[worker > 0], !worker, stream_form(), at, worker ? len - done : AREA, 0);
        CHECK(result > 0 || (result == -EINTR && has_timer));
        for (long each = 0; !worker && each < result; each++) sum += at[each];
    }
    return sum;
}

static void writers_of_one_stream(void) {
    connect_ends(below(3)), choose_records(0);
    SHOW("sum", in_parallel(share_stream, WORKERS, 0)), close(ends[0]), close(ends[1]);
}

/* The reader leaves in the middle of a write, which returns a count. Only a pipe also raises SIGPIPE. */
static long break_stream(int worker) {
    sigset_t alarm;
    sigemptyset(&alarm), sigaddset(&alarm, SIGALRM), pthread_sigmask(SIG_BLOCK, &alarm, 0);
    if (worker == 1) return transfer(ends[1], 0, stream_form(), areas[1], AREA, 0) >= *record_bytes;
    for (long left = *record_bytes; left > 0;) left -= read(ends[0], areas[WORKERS], left);
    return close(ends[0]);
}

static void broken_stream(void) {
    connect_ends(below(2)), choose_records(1);
    SHOW("counted", in_parallel(break_stream, 2, 0)), SHOW("SIGPIPE", signals[SIGPIPE]), close(ends[1]);
}

/* A descriptor that is sent with a large message arrives once. */
static long pass_descriptor(int worker) {
    for (long result = -1; worker ? result < 0 : result != 0;) {
        struct { struct cmsghdr header; int passed; } control = {{CMSG_LEN(sizeof(int)), SOL_SOCKET, SCM_RIGHTS}, 1};
        struct iovec data = {areas[worker ? 1 : WORKERS], LARGEST};
        struct msghdr message = {0, 0, &data, 1, &control, sizeof control};
        result = worker ? sendmsg(ends[1], &message, 0) : recvmsg(ends[0], &message, 0);
        CHECK(result >= 0 || errno == EINTR);
        if (!worker && result > 0 && message.msg_controllen > 0) descriptors_received += close(control.passed) == 0;
    }
    return close(ends[worker]);
}

static void passed_descriptor(void) {
    connect_ends(UNIX), descriptors_received = 0;
    in_parallel(pass_descriptor, 2, 0), SHOW("descriptors", descriptors_received);
}

/* One read returns all that has arrived. Edge-triggered event loops rely on that. */
static void queued_data(void) {
    int queued;
    connect_ends(TCP);
    /* This enlarges the receive buffer without privileges. */
    setsockopt(ends[0], SOL_SOCKET, SO_RCVLOWAT, &(int){3 * MIB}, sizeof(int));
    setsockopt(ends[0], SOL_SOCKET, SO_RCVLOWAT, &(int){1}, sizeof(int));
    for (int each = 0; each < 12; each++) send(ends[1], areas[1], MIB / 4, MSG_DONTWAIT), usleep(500);
    while (ioctl(ends[0], FIONREAD, &queued) == 0 && queued == 0) usleep(500);
    SHOW("drained", transfer(ends[0], 1, stream_form(), areas[WORKERS], AREA, 0) >= queued);
    close(ends[0]), close(ends[1]);
}

#define NAMED(function) {#function, function}
static const struct { const char *name; void (*run)(void); } scenarios[] = {
    NAMED(calls_on_a_file), NAMED(writers_of_one_descriptor), NAMED(readers_of_one_descriptor), NAMED(stream),
    NAMED(calls_on_a_file), NAMED(writers_of_one_descriptor), NAMED(writers_of_one_range), NAMED(broken_stream),
    NAMED(calls_on_a_file), NAMED(writers_of_one_stream), NAMED(passed_descriptor), NAMED(queued_data),
};

int main(int count, char **words) {
    for (uint64_t area = 0, word = 1; area <= WORKERS; area++) {
        uint64_t *content = (uint64_t *)(areas[area] = aligned_alloc(PAGE, AREA));
        for (long at = 0; at < AREA / 8; at++) word ^= word << 13, word ^= word >> 7, content[at] = word ^= word << 17;
    }
    signal(SIGPIPE, count_signal), signal(SIGXFSZ, count_signal);
    for (int seed = atoi(words[1]); seed < atoi(words[1]) + atoi(words[2]); seed++) {
        int scenario = seed % (sizeof scenarios / sizeof *scenarios);
        state = seed * 2654435761u, signals[SIGPIPE] = signals[SIGXFSZ] = 0;
        struct timeval interval = {0, (has_timer = below(2)) * 1500};
        sigaction(SIGALRM, &(struct sigaction){.sa_handler = count_signal, .sa_flags = SA_RESTART * below(2)}, 0);
        setitimer(ITIMER_REAL, &(struct itimerval){interval, interval}, 0);
        limit(RLIMIT_SIGPENDING, below(4) ? RLIM_INFINITY : 0);
        printf("%d %s", seed, scenarios[scenario].name), SHOW("timer", has_timer);
        scenarios[scenario].run();
        setitimer(ITIMER_REAL, &(struct itimerval){0}, 0);
        limit(RLIMIT_FSIZE, RLIM_INFINITY), limit(RLIMIT_NOFILE, 1024);
        puts(""), fflush(stdout);
    }
    return 0;
}
