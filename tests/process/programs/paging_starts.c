/* Starts paging while threads are inside every kind of call. Usage: PROGRAM SEED, under `weft run --local 128MiB`.
 *
 * One child has a thread for each kind. The others have a single thread, which makes even waiting calls without a trap.
 * The parent outgrows the limit, waits until the children have lost memory, and then lets their calls finish.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(condition) ((condition) ? (void)0 : (printf("line %d: %s: %m\n", __LINE__, #condition), exit(1)))

enum { PAGE = 4096, MIB = 1 << 20, BALLAST = 9 * MIB, GROWTH = 160 * MIB, LEN = 2 * PAGE };
enum kind { READ, SIGNALED_READ, WRITE, FILES, READV, RECV, RECVMSG, POLL, SELECT, EPOLL, WAIT, FUTEX, SLEEP, KINDS };
/* The first kinds also get a process each. */
enum { ALONE = FILES + 1, WORKERS = ALONE + KINDS, CHILDREN = ALONE + 1 };

static struct worker {
    enum kind kind;
    unsigned seed;
    int ends[2];
    _Atomic pid_t id;
    atomic_int signals, may_end;
} *workers;
static __thread struct worker *self;

static void *map(size_t len, int sharing) {
    void *at = mmap(0, len, PROT_READ | PROT_WRITE, sharing | MAP_ANONYMOUS, -1, 0);
    CHECK(at != MAP_FAILED);
    return at;
}

/* Memory that was never touched, at a random offset. */
static void *fresh(void) { return (char *)map(4 * PAGE, MAP_PRIVATE) + rand_r(&self->seed) % PAGE / 8 * 8; }
static void drop(void *at) { munmap((void *)((long)at & -PAGE), 4 * PAGE); }

static void *fill(void *at, size_t len, unsigned long seed) {
    for (size_t word = 0; word < len / 8; word++) {
        unsigned long mixed = (seed + word + 1) * 0x9e3779b97f4a7c15;
        ((unsigned long *)at)[word] = (mixed ^ mixed >> 31) * 0xd6e8feb86659fd93;
    }
    return at;
}

static int is_filled(const void *at, unsigned long seed) { return !memcmp(at, fill((long[LEN / 8]){}, LEN, seed), LEN); }

/* Its own call replaces the pins of the one that it has interrupted. */
static void on_signal(int signal) {
    struct stat status;
    int error = errno;
    CHECK(stat("/", &status) == 0);
    if (self) self->signals++;
    errno = error;
}

static void use_files(void) {
    char path[] = P_tmpdir "/paging-starts-XXXXXX";
    CHECK(close(mkstemp(path)) == 0);
    while (!self->may_end) {
        unsigned seed = rand_r(&self->seed);
        char *name = strcpy(fresh(), path), *from = fill(fresh(), LEN, seed), *to = fresh();
        struct stat *by_file = fresh(), *by_name = fresh();
        int file = open(name, O_RDWR);
        CHECK(file >= 0 && write(file, from, LEN) == LEN && lseek(file, 0, SEEK_SET) == 0);
        CHECK(read(file, to, LEN) == LEN && is_filled(to, seed));
        CHECK(fstat(file, by_file) == 0 && lstat(name, by_name) == 0);
        CHECK(by_file->st_size == LEN && by_file->st_ino == by_name->st_ino);
        CHECK(!isatty(file) && errno == ENOTTY && close(file) == 0);
        drop(name), drop(from), drop(to), drop(by_file), drop(by_name);
    }
    unlink(path);
}

static void *work(void *worker) {
    self = worker;
    int file = self->ends[0], poller = epoll_create1(0), child = 0;
    void *at = fresh();
    struct iovec *vector = fresh();
    struct msghdr *message = fresh();
    struct epoll_event event = {EPOLLIN, {.u64 = 7}};
    *vector = (struct iovec){at, LEN}, *message = (struct msghdr){.msg_iov = vector, .msg_iovlen = 1};
    CHECK(epoll_ctl(poller, EPOLL_CTL_ADD, file, &event) == 0);
    if (self->kind == WAIT && (child = fork()) == 0) _exit(read(file, at, 1) == 1 ? 7 : 1);
    if (self->kind == WRITE) CHECK(write(self->ends[1], fill(at, LEN, 0), PAGE) == PAGE);
    if (self->kind == FILES) {
        sigset_t alarm;
        sigemptyset(&alarm), sigaddset(&alarm, SIGALRM), pthread_sigmask(SIG_UNBLOCK, &alarm, 0);
        setitimer(ITIMER_REAL, &(struct itimerval){{0, 200 + rand_r(&self->seed) % 300}, {0, 1}}, 0);
    }
    self->id = gettid();
    switch (self->kind) {
    case READ:
    case SIGNALED_READ: CHECK(read(file, at, LEN) == LEN && is_filled(at, 0)); break;
    case WRITE: CHECK(write(self->ends[1], at, LEN) == LEN); break;
    case FILES: use_files(); break;
    case READV: CHECK(readv(file, vector, 1) == LEN && is_filled(at, 0)); break;
    case RECV: CHECK(recv(file, at, LEN, 0) == LEN && is_filled(at, 0)); break;
    case RECVMSG: CHECK(recvmsg(file, message, 0) == LEN && is_filled(at, 0)); break;
    case POLL: *(struct pollfd *)at = (struct pollfd){file, POLLIN}, CHECK(poll(at, 1, -1) == 1); break;
    case SELECT: FD_SET(file, (fd_set *)at); CHECK(select(file + 1, at, 0, 0, 0) == 1); break;
    case EPOLL: CHECK(epoll_wait(poller, at, 1, -1) == 1 && !memcmp(at, &event, sizeof event)); break;
    case WAIT: CHECK(waitpid(child, at, 0) == child && WEXITSTATUS(*(int *)at) == 7); break;
    case FUTEX:
        while (!self->may_end)
            CHECK(syscall(SYS_futex, fresh(), FUTEX_WAIT, 0, &(struct timespec){0, 50000000}) && errno == ETIMEDOUT);
        break;
    default:
        while (!self->may_end) CHECK(nanosleep(&(struct timespec){0, 50000000}, at) == 0);
    }
    return 0;
}

static void run_child(int number) {
    pthread_t threads[KINDS];
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    fill(map(BALLAST, MAP_PRIVATE), BALLAST, number);
    if (number < ALONE) work(&workers[number]), exit(0);
    for (int kind = 0; kind < KINDS; kind++) CHECK(pthread_create(&threads[kind], 0, work, &workers[ALONE + kind]) == 0);
    for (int kind = 0; kind < KINDS; kind++) pthread_join(threads[kind], 0);
    exit(0);
}

/* What follows a key in a file of /proc/ID; null if it has none. */
static const char *find(pid_t id, const char *file, const char *key) {
    static char text[MIB / 4];
    sprintf(text, "/proc/%d/%s", id, file);
    FILE *stream = fopen(text, "r");
    CHECK(stream);
    text[fread(text, 1, sizeof text - 1, stream)] = 0, fclose(stream);
    return strstr(text, key) ? strstr(text, key) + strlen(key) : 0;
}

/* The first mapping that the pager serves is the library's own. */
static int is_registered(pid_t id) { return strstr(find(id, "smaps", " um ") ?: "", " um ") != 0; }
static int is_paged(pid_t id) { return is_registered(id) && atol(find(id, "status", "RssAnon:")) < BALLAST / 2 >> 10; }

static void await_call(struct worker *worker) {
    while (!worker->id || (worker->kind != FILES && !find(worker->id, "status", "S (sleeping)"))) usleep(1000);
}

static void finish(struct worker *worker) {
    char bytes[PAGE + LEN];
    worker->may_end = 1;
    if (worker->kind != WRITE) return CHECK(write(worker->ends[1], fill(bytes, LEN, 0), LEN) == LEN);
    for (long done = 0, count; done < sizeof bytes; done += count)
        CHECK((count = read(worker->ends[0], bytes + done, sizeof bytes - done)) > 0);
    CHECK(is_filled(bytes + PAGE, 0));
}

int main(int count, char **words) {
    unsigned seed = atoi(words[1]);
    pid_t children[CHILDREN];
    sigset_t alarm;
    sigemptyset(&alarm), sigaddset(&alarm, SIGALRM), sigprocmask(SIG_BLOCK, &alarm, 0);
    signal(SIGALRM, on_signal), signal(SIGUSR1, on_signal);
    workers = map(WORKERS * sizeof *workers, MAP_SHARED);
    for (int number = 0; number < WORKERS; number++) {
        struct worker *worker = &workers[number];
        worker->kind = number < ALONE ? number : number - ALONE, worker->seed = rand_r(&seed);
        if (worker->kind == WRITE) CHECK(pipe(worker->ends) == 0 && fcntl(worker->ends[0], F_SETPIPE_SZ, PAGE) == PAGE);
        else CHECK(socketpair(AF_UNIX, SOCK_DGRAM, 0, worker->ends) == 0);
    }
    for (int number = 0; number < CHILDREN; number++)
        if ((children[number] = fork()) == 0) run_child(number);
    for (int number = 0; number < WORKERS; number++) {
        struct worker *worker = &workers[number];
        await_call(worker);
        if (worker->kind != SIGNALED_READ) continue;
        CHECK(tgkill(children[number < ALONE ? number : ALONE], worker->id, SIGUSR1) == 0);
        while (!worker->signals) usleep(1000);
        await_call(worker);
    }
    for (int number = 0; number < CHILDREN; number++) CHECK(!is_registered(children[number]));
    usleep(rand_r(&seed) % 5000);
    char *growth = map(GROWTH, MAP_PRIVATE);
    /* A repeated scan can evict only its own pages. Scattered writes evict the oldest. */
    fill(growth, GROWTH, seed);
    for (int number = 0; number < CHILDREN; number++)
        while (!is_paged(children[number])) {
            CHECK(waitpid(-1, 0, WNOHANG) == 0);
            for (int left = 1000; left > 0; left--) growth[rand_r(&seed) % GROWTH]++;
        }
    for (int number = 0; number < WORKERS; number++) finish(&workers[number]);
    for (int number = 0, status; number < CHILDREN; number++)
        CHECK(waitpid(children[number], &status, 0) > 0 && status == 0);
    puts("ok");
}
