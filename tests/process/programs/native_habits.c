/* native_habits CASE: habits that work natively, and print the same under `weft run --local 16MiB`.
 *
 * `expect_little_memory` prints only if WEFT_RUN is set and the process has had far more than that. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <linux/userfaultfd.h>
#include <pthread.h>
#include <signal.h>
#include <spawn.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <threads.h>
#include <ucontext.h>
#include <unistd.h>

#define MIB (1L << 20)
#define HELD_MIB 72
#define WAITING 120
#define SHOW(value) dprintf(STDOUT_FILENO, "%s: %ld\n", #value, (long)(value))

void use_worker(void);

static void *fill(void *at, long bytes) {
    for (long word = 0; word < bytes / 8; word++) ((volatile uint64_t *)at)[word] = word * 0x9e3779b97f4a7c15;
    return at;
}

static long count_wrong(void *at, long bytes) {
    long wrong = 0;
    for (long word = 0; word < bytes / 8; word++) wrong += ((volatile uint64_t *)at)[word] != word * 0x9e3779b97f4a7c15;
    return wrong;
}

static void *map(long bytes) { return mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0); }

static long status_kib(const char *field) {
    char text[4096] = "";
    int file = open("/proc/thread-self/status", O_RDONLY);
    long is_read = read(file, text, sizeof text - 1) > 0;
    close(file);
    return is_read ? atol(strstr(text, field) + strlen(field)) : -1;
}

static void expect_little_memory(void) {
    if (getenv("WEFT_RUN") && status_kib("VmHWM:") > 56 << 10) SHOW(status_kib("VmHWM:"));
}

void *hold_much(void *unused) {
    void *parts[HELD_MIB];
    long wrong = 0;
    for (int index = 0; index < HELD_MIB; index++) parts[index] = fill(malloc(MIB), MIB);
    for (int index = 0; index < HELD_MIB; index++) wrong += count_wrong(parts[index], MIB);
    SHOW(wrong);
    expect_little_memory();
    return unused;
}

static void plain(void) { hold_much(NULL); }
static void nothing(void) {}
static int in_c11_thread(void *unused) { return hold_much(unused) != NULL; }

/* It outlives the main thread. */
static void c11_thread(void) {
    thrd_t thread;
    thrd_create(&thread, in_c11_thread, NULL);
    thrd_exit(0);
}

static void chain_of_forks(void) {
    void *data = fill(malloc(10 * MIB), 10 * MIB);
    for (int generation = 0; generation < 300; generation++)
        if (fork()) _exit(0);
    SHOW(count_wrong(data, 10 * MIB));
}

static int pairs[WAITING][2];
static _Atomic pid_t waiting[WAITING];

static void *receive(void *index) {
    char *buffer = malloc(MIB);
    waiting[(long)index] = gettid();
    return (void *)read(pairs[(long)index][0], buffer, MIB);
}

static int is_reading(pid_t thread) {
    char path[64], text[16] = "";
    snprintf(path, sizeof path, "/proc/self/task/%d/syscall", thread);
    int file = open(path, O_RDONLY), is_known = read(file, text, sizeof text - 1) > 0 && text[0] != 'r';
    close(file);
    return is_known && (atoi(text) == SYS_read || atoi(text) == SYS_recvfrom);
}

static void waiting_threads(void) {
    pthread_t threads[WAITING];
    long received = 0;
    char *message = calloc(1, 100000);
    plain();
    for (long index = 0; index < WAITING; index++) {
        if (index % 3 ? socketpair(AF_UNIX, index % 3 == 1 ? SOCK_STREAM : SOCK_DGRAM, 0, pairs[index]) : pipe(pairs[index])) exit(1);
        pthread_create(threads + index, NULL, receive, (void *)index);
        while (!waiting[index] || !is_reading(waiting[index])) usleep(200);
    }
    expect_little_memory();
    for (int index = 0; index < WAITING; index++) {
        void *count;
        received -= write(pairs[index][1], message, index % 3 == 2 ? 100000 : 1000);
        pthread_join(threads[index], &count);
        received += (long)count;
    }
    SHOW(received);
}

static void raw_wipe_on_fork(void) {
    for (int round = 0; round < 2; round++) {
        volatile long *before = map(4096), *after = map(4096);
        syscall(SYS_madvise, before, 4096, MADV_WIPEONFORK);
        *before = *after = 42;
        plain();
        syscall(SYS_madvise, after, 4096, MADV_WIPEONFORK);
        if (fork() == 0) SHOW(*before), SHOW(*after), _exit(0);
        wait(NULL);
    }
}

static void wipe_on_raw_fork(void) {
    volatile long *seed = map(4096);
    madvise((void *)seed, 4096, MADV_WIPEONFORK);
    *seed = 42;
    plain();
    if (syscall(SYS_clone, SIGCHLD, 0, 0, 0, 0) == 0) _exit(*seed);
    int status;
    wait(&status);
    /* Without fork events, the child cannot be served, and gets SIGSEGV. */
    SHOW(WIFEXITED(status) ? WEXITSTATUS(status) : 0);
}

static void altered_blocks(void) {
    for (int kind = 0; kind < 4; kind++) {
        char *block;
        if (posix_memalign((void **)&block, 4096, 40 * MIB)) exit(1);
        if (kind == 0) mprotect(block, 4096, PROT_NONE);
        if (kind == 1) mlock(block, 16384);
        if (kind == 2) mmap(block, 4096, PROT_READ, MAP_PRIVATE | MAP_FIXED, open("/proc/self/exe", O_RDONLY), 0);
        if (kind == 3) mprotect(fill(block, MIB), MIB, PROT_READ), SHOW(count_wrong(block = realloc(block, 41 * MIB), MIB));
        free(block);
        SHOW(status_kib("VmLck:"));
        free(fill(malloc(40 * MIB), 40 * MIB));
    }
}

static void hopeless_allocations(void) {
    void *volatile block = malloc(1L << 45);
    SHOW(block == NULL);
    SHOW(map(1L << 45) == MAP_FAILED);
}

static ucontext_t outer, inner;

static void coroutine(void) {
    static char area[65536];
    memset(area, 7, sizeof area);
    getcontext(&inner);
    inner.uc_stack = (stack_t){.ss_sp = area + sizeof area - 8192, .ss_size = 8192};
    inner.uc_link = &outer;
    void allocate(void);
    makecontext(&inner, allocate, 0);
    swapcontext(&outer, &inner);
    SHOW(memcmp(area, area + 1, sizeof area - 8193));
}

void allocate(void) {
    for (int index = 0; index < 30; index++) fill(malloc(MIB), MIB);
}

static void move_of_two_mappings(void) {
    char *data = fill(map(2 * MIB), 2 * MIB), *target = map(2 * MIB);
    mprotect(data, MIB, PROT_READ);
    plain();
    char *moved = mremap(data, 2 * MIB, 2 * MIB, MREMAP_MAYMOVE | MREMAP_FIXED, target);
    SHOW(moved == MAP_FAILED ? -errno : count_wrong(moved, 2 * MIB));
}

static void read_only_zeros(void) {
    volatile char *table = map(HELD_MIB * MIB);
    long sum = 0;
    table[5 * MIB] = 3;
    mprotect((void *)table, HELD_MIB * MIB, PROT_READ);
    for (long at = 0; at < HELD_MIB * MIB; at += 4096) sum += table[at];
    SHOW(sum);
    expect_little_memory();
    mprotect((void *)table, HELD_MIB * MIB, PROT_READ | PROT_WRITE);
    SHOW(count_wrong(fill((void *)table, HELD_MIB * MIB), HELD_MIB * MIB));
    while (getenv("WEFT_RUN") && status_kib("RssAnon:") > 40 << 10) usleep(1000);
}

static volatile int forks_left = 100;

static void fork_now(int number) {
    pid_t child = fork();
    if (child == 0) _exit(0);
    waitpid(child, NULL, 0);
    forks_left--;
}

static void fork_during_malloc(void) {
    signal(SIGPROF, fork_now);
    setitimer(ITIMER_PROF, &(struct itimerval){{0, 1000}, {0, 1000}}, NULL);
    for (long round = 0; forks_left > 0; round++) {
        void *volatile block = malloc(40000 + round % 64 * 8192);
        free(block);
    }
    signal(SIGPROF, SIG_IGN);
}

static void unregistering(void) {
    void *data = fill(map(HELD_MIB * MIB), HELD_MIB * MIB);
    int file = syscall(SYS_userfaultfd, O_CLOEXEC | 1);
    SHOW(ioctl(file, UFFDIO_API, &(struct uffdio_api){.api = UFFD_API}));
    SHOW(ioctl(file, UFFDIO_UNREGISTER, &(struct uffdio_range){(uintptr_t)data, HELD_MIB * MIB}));
    SHOW(count_wrong(data, HELD_MIB * MIB));
}

/* The gate refuses this, unless the process has its own environment. */
static void asynchronous_io(void) {
    unsigned long context = 0;
    allocate();
    SHOW(syscall(SYS_io_setup, 1, &context));
}

static void execute_echo(int number) { execve("/bin/echo", (char *[]){"echo", "executed", NULL}, (char *[]){NULL}); }

static void exec_on_a_small_stack(void) {
    long bytes = getauxval(AT_MINSIGSTKSZ) + 6144;
    char *stack = (char *)map(MIB) + MIB / 2;
    mprotect(stack - MIB / 2, MIB / 2, PROT_NONE);
    sigaltstack(&(stack_t){.ss_sp = stack, .ss_size = bytes}, NULL);
    sigaction(SIGUSR1, &(struct sigaction){.sa_handler = execute_echo, .sa_flags = SA_ONSTACK}, NULL);
    raise(SIGUSR1);
}

/* It is killed at a call that only Weft's library would make. */
static void exec_under_a_filter(void) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0), BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_fcntl, 0, 1),
        BPF_STMT(BPF_RET, SECCOMP_RET_KILL), BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
    };
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    SHOW(prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){4, steps}));
    execute_echo(0);
}

static void is_locked(void) {
    struct flock lock = {.l_type = F_WRLCK};
    fcntl(open("habits", O_RDONLY), F_GETLK, &lock);
    SHOW(lock.l_type != F_UNLCK);
}

static void spawn_while_locked(void) {
    fcntl(open("habits", O_RDONLY), F_SETLK, &(struct flock){.l_type = F_RDLCK});
    posix_spawn(&(pid_t){0}, "habits", NULL, NULL, (char *[]){"habits", "is_locked", NULL}, environ);
    wait(NULL);
}

static void long_commands(void) {
    static char command[100000] = ": ";
    for (int at = 2; at < 90000; at += 2) command[at] = command[at + 1] = '\'';
    SHOW(system(command));
    command[20000] = 0;
    SHOW(system(command));
}

/* early_library.c wraps both. */
static void other_wrappers(void) {
    SHOW(getenv("WRAPPED") != NULL);
    SHOW(execvp("wrapped", (char *[]){"wrapped", NULL}));
}

/* Writes records of `x` to standard output. */
static void dump(void) {
    char *text = memset(malloc(24 * MIB), 'x', 24 * MIB);
    for (int round = 0; round < 3; round++)
        if (write(STDOUT_FILENO, text, 24 * MIB) != 24 * MIB) exit(1);
}

/* Follows standard input, as `tail -f` does, until it has the records of two such writers. */
static void follow(void) {
    static char part[1 << 16];
    long zeros = 0;
    for (long left = 2 * 3 * 24 * MIB, count; left > 0; left -= count) {
        if ((count = read(STDIN_FILENO, part, sizeof part)) <= 0) usleep(1000);
        zeros += count > 0 && memchr(part, 0, count);
    }
    SHOW(zeros);
}

int main(int count, char **words) {
#define CASE(name) if (strcmp(words[1], #name) == 0) return name(), 0
    CASE(plain); CASE(nothing); CASE(c11_thread); CASE(use_worker); CASE(chain_of_forks); CASE(waiting_threads);
    CASE(raw_wipe_on_fork); CASE(altered_blocks); CASE(hopeless_allocations); CASE(coroutine); CASE(move_of_two_mappings);
    CASE(read_only_zeros); CASE(fork_during_malloc); CASE(unregistering); CASE(asynchronous_io); CASE(dump); CASE(follow);
    CASE(wipe_on_raw_fork); CASE(exec_on_a_small_stack); CASE(exec_under_a_filter); CASE(is_locked);
    CASE(spawn_while_locked); CASE(long_commands); CASE(other_wrappers);
    return 2;
}
