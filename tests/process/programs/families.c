/* families WHAT [COUNT]: forks and other calls in a process whose memory is mostly evicted. Prints "right" if it sees what it
 * would see natively, and "bus" for SIGBUS. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <locale.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(what) ((what) ? (void)0 : (dprintf(1, "failed: %s\n", #what), _exit(1)))
#define PAGE 4096L
#define MIB (1L << 20)
#define BYTES (40 * MIB)
#ifdef __x86_64__
#define FIRST_VERSION "GLIBC_2.2.5"
#else
#define FIRST_VERSION "GLIBC_2.17"
#endif

static unsigned *first, *data;
static int is_compressible, is_written_early;
static volatile int signal_to_raise, handled_count;

static unsigned *filled(long bytes) {
    unsigned *at = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), seed = 1;
    for (long word = 0; word < bytes / 4; word++) at[word] = is_compressible ? 7 : (seed = seed * 1664525 + 1013904223) | 1;
    return at;
}

static long zero_pages(volatile unsigned *at, long bytes) {
    long count = 0;
    for (long offset = 0; offset < bytes; offset += PAGE) count += at[offset / 4] == 0;
    return count;
}

/* An eviction may pass over a page, and tries again only when room runs short again. */
static void await_eviction(void *at) {
    unsigned char is_resident;
    for (int look = 1; CHECK(mincore((void *)((long)at / PAGE * PAGE), PAGE, &is_resident) == 0), is_resident & 1; look++) {
        if (look % 20 == 0) CHECK(zero_pages(data, BYTES) == 0);
        usleep(5000);
    }
}

static void await_children(void) {
    for (int status; wait(&status) > 0;) CHECK(status == 0);
}

static void on_bus_error(int number) { _exit(write(1, "bus\n", 4) != 4 ? number : 0); }

/* The child reads once its parent is gone, and `weft run` has had time to close its descriptor. */
static void orphan(pid_t victim, int is_at_once, int is_raw) {
    int ends[2], started[2];
    char none;
    CHECK(pipe(ends) == 0 && pipe(started) == 0);
    CHECK(madvise(data + PAGE, BYTES / 2, MADV_HUGEPAGE) == 0 && madvise(first, MIB, MADV_DONTFORK) == 0);
    if (is_raw ? syscall(SYS_clone, SIGCHLD, 0, 0, 0, 0) : fork()) {
        close(started[1]);
        if (!is_at_once) CHECK(read(started[0], &none, 1) == 0);
        /* A fault shows that the pager has handled the fork. */
        if (is_raw) CHECK(zero_pages(data, BYTES) == 0);
        kill(victim, SIGKILL);
        pause();
    }
    close(started[1]), close(ends[1]);
    CHECK(read(ends[0], &none, 1) == 0);
    usleep(300000);
    CHECK(zero_pages(data + PAGE, BYTES - 4 * PAGE) == 0);
}

static void advised(int advice) {
    CHECK(madvise(first, MIB, advice) == 0);
    if (fork()) return await_children();
    /* Long enough for the parent to check whether this child exists. */
    usleep(200000);
    if (advice == MADV_DONTFORK) CHECK(munmap(first, MIB) == 0 && zero_pages(filled(MIB), MIB) == 0);
    if (advice == MADV_WIPEONFORK) CHECK(zero_pages(first, MIB) == MIB / PAGE - is_written_early);
    _exit(zero_pages(data, BYTES) != 0);
}

static void write_early(void) {
    if (is_written_early) first[0] = 1;
}

/* This runs before the constructor of any library. */
static void raise_early(void) {
    int number = signal_to_raise;
    if (number) signal_to_raise = 0, raise(number);
}

static void register_early(int count, char **words) {
    if (count > 1 && strcmp(words[1], "without-handlers") == 0) return;
    pthread_atfork(NULL, NULL, write_early), pthread_atfork(NULL, raise_early, raise_early);
}
__attribute__((used, section(".preinit_array"))) static void (*early)(int, char **) = register_early;

static void many(int count) {
    int gate[2];
    char none;
    CHECK(pipe(gate) == 0);
    for (int number = 0; number < count; number++) {
        pid_t child = fork();
        if (child < 0 && errno == EAGAIN && dprintf(1, "refused\n")) break;
        CHECK(child >= 0);
        if (child) continue;
        close(gate[1]);
        _exit(zero_pages(data + number * PAGE, PAGE) != 0 || read(gate[0], &none, 1) != 0);
    }
    close(gate[1]);
    await_children();
}

/* Called by the constructor of a library, which holds the loader's lock. */
void while_loading(void) { advised(MADV_NORMAL); }

static void touch_next(int number) {
    static long offset;
    offset = (offset + 67 * PAGE) % BYTES;
    if (!*(volatile unsigned *)&data[offset / 4]) _exit(number);
}

/* Handlers fault while the thread is inside the library's munmap. */
static void signals(void) {
    sigaction(SIGALRM, &(struct sigaction){.sa_handler = touch_next, .sa_flags = SA_RESTART}, NULL);
    for (int round = 0; round < 3000; round++) {
        setitimer(ITIMER_REAL, &(struct itimerval){.it_value = {0, 1 + round % 40}}, NULL);
        for (int call = 0; call < 40; call++) madvise(first, PAGE, MADV_DODUMP);
    }
}

static void fork_again(int number) {
    pid_t child = fork();
    if (child == 0) _exit(zero_pages(first, MIB) != 0);
    CHECK(waitpid(child, &number, 0) == child && number == 0);
    handled_count++;
}

/* A signal arrives in the parent and in the child while the heap is locked. The fork changes no signal mask. */
static void signal_in_fork(void) {
    sigset_t before = {0}, after = {0};
    sigaddset(&before, SIGUSR2), sigprocmask(SIG_SETMASK, &before, NULL);
    signal(signal_to_raise = SIGUSR1, fork_again);
    pid_t child = fork();
    CHECK(handled_count == 1 && sigprocmask(SIG_SETMASK, NULL, &after) == 0 && memcmp(&before, &after, sizeof after) == 0);
    child ? await_children() : _exit(0);
}

/* As Julia does with the code that it has compiled. */
static void memory_file(void) {
    unsigned word = 0, *code = first + 2 * PAGE;
    int file = open("/proc/self/mem", O_RDWR);
    CHECK(pread(file, &word, 4, (off_t)first) == 4 && word == first[0]);
    CHECK(mprotect(code, PAGE, PROT_READ | PROT_EXEC) == 0 && madvise(code, PAGE, MADV_DONTNEED) == 0);
    CHECK(pwrite(file, &word, 4, (off_t)code) == 4 && *code == word);
}

static void *stay(void *unused) { return pause() ? unused : NULL; }

/* The C library links each new thread's record to that of this one, which is on its stack in paged memory. */
static void paged_stack(void) {
    pthread_t thread;
    pthread_attr_t attributes;
    CHECK(pthread_attr_init(&attributes) == 0 && pthread_attr_setstack(&attributes, first, MIB) == 0);
    CHECK(pthread_create(&thread, &attributes, stay, NULL) == 0);
    advised(MADV_NORMAL);
}

/* The main thread's record is linked to that of the first thread, which the C library changes in a child. */
static char *start_first_thread(int (*create)(pthread_t *, const pthread_attr_t *, void *(*)(void *), void *), void *(*body)(void *)) {
    pthread_t thread;
    pthread_attr_t attributes;
    CHECK(pthread_attr_init(&attributes) == 0 && pthread_attr_setstack(&attributes, filled(MIB), MIB) == 0);
    CHECK(create(&thread, &attributes, body, NULL) == 0);
    return (char *)(thread / PAGE * PAGE);
}

static int is_filled[2];

static void *fork_later(void *unused) {
    char none;
    CHECK(read(is_filled[0], &none, 1) == 0);
    advised(MADV_NORMAL);
    _exit(dprintf(1, "right\n") < 0 && !unused);
}

static pthread_key_t late_key;
static long *neighbours[2];

static void *set_late_key(void *unused) {
    neighbours[0] = malloc(512), pthread_setspecific(late_key, &late_key), neighbours[1] = malloc(512);
    *neighbours[0] = *neighbours[1] = 7;
    close(is_filled[1]);
    return stay(unused);
}

/* Before any fork handler, a child resets each stream, and the thread-specific values of the threads that it does not have. */
static void c_library(void) {
    pthread_t thread;
    char line[8];
    FILE *stream = tmpfile();
    CHECK(stream && fputs("kept", stream) >= 0 && fflush(stream) == 0);
    while (late_key < 40) CHECK(pthread_key_create(&late_key, NULL) == 0);
    CHECK(pthread_create(&thread, NULL, set_late_key, NULL) == 0 && read(is_filled[0], line, 1) == 0);
    filled(4 * MIB), await_eviction(neighbours[0]), await_eviction(stream);
    if (fork()) return await_children();
    rewind(stream);
    _exit(!fgets(line, sizeof line, stream) || strcmp(line, "kept") || *neighbours[0] != 7 || *neighbours[1] != 7);
}

/* No fork handler runs, so the child either is served or has no such memory. */
static void raw_clone(void) {
    int status;
    if (syscall(SYS_clone, SIGCHLD, 0, 0, 0, 0) == 0) syscall(SYS_exit_group, zero_pages(data, BYTES) != 0);
    CHECK(wait(&status) > 0 && (status == 0 || WTERMSIG(status) == SIGSEGV));
}

/* As a sandbox does. Only a single thread may create a user namespace, so a child does it. */
static void other_network(void) {
    if (fork()) return await_children();
    if (unshare(CLONE_NEWUSER | CLONE_NEWNET | CLONE_NEWNS)) _exit(dprintf(1, "no namespace\n") < 0);
    /* The pager's socket in the file system is within reach, until the sandbox hides it. */
    pid_t child = fork();
    if (child == 0) _exit(zero_pages(data, BYTES) != 0);
    CHECK(child > 0);
    await_children();
    if (syscall(SYS_mount, "none", "/var/tmp", "tmpfs", 0, NULL)) _exit(dprintf(1, "no namespace\n") < 0);
    child = fork();
    if (child < 0) CHECK(errno == EPERM && dprintf(1, "refused\n"));
    await_children();
    _exit(zero_pages(data, BYTES) != 0);
}

/* A new user namespace needs the eviction thread to leave, and then to rejoin through a socket that the sandbox hides. */
static void nested_sandbox(void) {
    int status;
    if (fork() == 0) {
        if (unshare(CLONE_NEWUSER | CLONE_NEWNET | CLONE_NEWNS) || syscall(SYS_mount, "none", "/var/tmp", "tmpfs", 0, NULL))
            _exit(dprintf(1, "no namespace\n") < 0);
        unshare(CLONE_NEWUSER);
        _exit(0);
    }
    CHECK(wait(&status) > 0 && dprintf(1, "status %d\n", WEXITSTATUS(status)));
}

/* As a daemon does. The test kills `weft run` and its watchdog before it sends the line. */
static void close_all_and_read(void) {
    char line;
    closefrom(3);
    CHECK(dprintf(1, "closed\n") && read(0, &line, 1) == 1);
    CHECK(zero_pages(data, BYTES) == 0);
}

/* After a new PID namespace, a process can start no thread, and so no eviction thread. */
static void without_evictor(const char *how) {
    if (fork()) return await_children();
    if (strcmp(how, "exit") == 0) atexit(close_all_and_read), pthread_exit(NULL);
    if (unshare(CLONE_NEWUSER | CLONE_NEWPID)) _exit(dprintf(1, "no namespace\n") < 0);
    if (strcmp(how, "exec") == 0) execlp("sleep", "sleep", "1", NULL);
    close_all_and_read();
}

static int thread_count(void) {
    struct stat tasks;
    CHECK(stat("/proc/self/task", &tasks) == 0);
    return tasks.st_nlink - 2;
}

static void fail_as_handler(void) { CHECK(!"a fork handler has run"); }

/* The child's second thread is its eviction thread, which keeps it from reading zeros whoever is killed. */
static void fork_without_handlers(void) {
    pid_t (*bare_fork)(void) = dlsym(RTLD_DEFAULT, "_Fork");
    pid_t child = bare_fork();
    if (child == 0) _exit(thread_count() < 2 || zero_pages(data, BYTES) != 0);
    CHECK(child > 0);
    await_children();
    CHECK(pthread_atfork(fail_as_handler, NULL, NULL) == 0);
    CHECK(bare_fork() == -1 && errno == ENOMEM);
}

/* While a process has its userfaultfd open, its evicted pages cannot read as zeros. */
static void check_at_exit(void) {
    int has_userfaultfd = 0;
    for (int number = 0; number < 64; number++) {
        char path[64], target[64] = "";
        snprintf(path, sizeof path, "/proc/thread-self/fd/%d", number);
        has_userfaultfd |= readlink(path, target, sizeof target - 1) > 0 && strstr(target, "userfaultfd");
    }
    CHECK(has_userfaultfd && zero_pages(first, MIB) == 0 && dprintf(1, "right\n"));
}

/* The kernel refuses each fork of this thread, as it does at a limit of processes or of committed memory. */
static void failed_forks(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_clone, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOMEM),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    CHECK(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0);
    CHECK(prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){4, rules}) == 0);
    int before = thread_count();
    for (int round = 0; round < 50; round++) CHECK(fork() < 0 && errno == ENOMEM);
    CHECK(thread_count() < before + 25);
}

/* As a tracer does, this keeps its records on the heap. */
static long *calls;
int ioctl(int file, unsigned long request, void *argument) {
    if (calls) ++*calls;
    return syscall(SYS_ioctl, file, request, argument);
}

/* As fakechroot's does, this allocates. */
ssize_t readlink(const char *path, char *into, size_t length) {
    char *volatile copy = strdup(path);
    free(copy);
    return syscall(SYS_readlinkat, AT_FDCWD, path, into, length);
}

static void no_free_descriptor(void) {
    struct rlimit limit;
    CHECK(getrlimit(RLIMIT_NOFILE, &limit) == 0 && (limit.rlim_cur = 64, setrlimit(RLIMIT_NOFILE, &limit) == 0));
    while (dup(1) >= 0) {}
    pid_t child = fork();
    CHECK(child >= 0 && dup(1) == -1 && getrlimit(RLIMIT_NOFILE, &limit) == 0 && limit.rlim_cur == 64);
    if (child == 0) _exit(zero_pages(data, BYTES) != 0);
    await_children();
}

/* A child that has joined the job has a second thread, its eviction thread. */
static void child_has_joined(void) {
    for (int round = 0; round < 20; round++) {
        pid_t child = fork();
        if (child == 0) pause();
        char path[64], status[4096] = "";
        int file = open((sprintf(path, "/proc/%d/status", child), path), O_RDONLY);
        CHECK(read(file, status, sizeof status - 1) > 0 && close(file) == 0);
        CHECK(kill(child, SIGKILL) == 0 && waitpid(child, NULL, 0) == child);
        CHECK(strstr(status, "Threads:\t1\n") == NULL);
    }
}

static char *gap;
static void fill_gap(void) { *(char *)mmap(gap, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) = 7; }

static void fork_leaves_gaps(void) {
    CHECK(munmap(gap = mmap(NULL, PAGE, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), PAGE) == 0);
    pthread_atfork(NULL, fill_gap, fill_gap);
    if (fork() == 0) _exit(*gap != 7);
    await_children();
    CHECK(*gap == 7);
}

int main(int count, char **words) {
#define ON(name) if (strcmp(words[1], name) == 0)
    /* This gives the executable its own copy of the variable, which the C library then uses too. */
    CHECK(environ != NULL);
    calls = calloc(1, sizeof *calls);
    CHECK(count > 1 && setenv("ANY", "value", 1) == 0 && setlocale(LC_ALL, "C.UTF-8"));
    signal(SIGBUS, on_bus_error);
    ON("many") is_compressible = 1;
    char *record = NULL;
    CHECK(pipe(is_filled) == 0);
    ON("early-paged-stack") record = start_first_thread(pthread_create, stay);
    ON("unknown-thread") record = start_first_thread(dlvsym(dlopen("libc.so.6", RTLD_NOW), "pthread_create", FIRST_VERSION), stay);
    ON("paged-forker") record = start_first_thread(pthread_create, fork_later);
    first = filled(MIB), data = filled(BYTES);
    await_eviction(first);
    /* The gate keeps the records of threads resident. */
    if (record && strcmp(getenv("WEFT_RUN_GATE") ?: "off", "off") == 0) await_eviction(record);
    ON("paged-forker") close(is_filled[1]), pause();
    if (record) advised(MADV_NORMAL);
    ON("c-library") c_library();
    ON("no-free-descriptor") no_free_descriptor();
    ON("child-has-joined") child_has_joined();
    ON("gap") fork_leaves_gaps();
    ON("raw-clone") raw_clone();
    ON("without-handlers") fork_without_handlers();
    ON("last-thread-exits") atexit(check_at_exit), pthread_exit(NULL);
    ON("failed-forks") failed_forks();
    ON("other-network") other_network();
    ON("nested-sandbox") nested_sandbox();
    ON("without-evictor") without_evictor(words[2]);
    ON("killed") orphan(getpid(), 0, 0);
    ON("killed-at-once") orphan(getpid(), 1, 0);
    ON("supervisor-killed") orphan(getppid(), 0, count > 2);
    ON("wipe") advised(MADV_WIPEONFORK);
    ON("early-handler") is_written_early = 1, advised(MADV_WIPEONFORK);
    ON("dontfork") advised(MADV_DONTFORK);
    ON("many") many(atoi(words[2]));
    ON("constructor") CHECK(dlopen(words[2], RTLD_NOW));
    ON("signals") signals();
    ON("signal-in-fork") signal_in_fork();
    ON("memory-file") memory_file();
    ON("paged-stack") paged_stack();
    ON("leave") {
        char line;
        CHECK(dprintf(1, "filled\n") && read(0, &line, 1) == 1);
        if (fork()) exit(0);
        CHECK(read(0, &line, 1) == 1 && zero_pages(data, BYTES) == 0);
    }
    dprintf(1, "right\n");
}
