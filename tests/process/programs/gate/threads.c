/* Threads and child processes. */
#include "cases.h"

#include <sched.h>
#include <spawn.h>

static volatile pid_t waiter;
static pthread_mutex_t plain = PTHREAD_MUTEX_INITIALIZER;

static void clean_up(long *call) { SHOW(*call); }

static void *wait_in(void *number) {
    /* This runs only if the unwinder gets through the interrupted call. */
    __attribute__((cleanup(clean_up))) long call = (long)number;
    static pthread_cond_t never = PTHREAD_COND_INITIALIZER;
    int ends[2];
    CHECK(pipe(ends) == 0);
    waiter = gettid();
    if (call == SYS_read) CHECK(read(ends[0], ballast, 2 * MIB) < 0);
    if (call == SYS_clock_nanosleep) sleep(10000);
    if (call == SYS_futex) pthread_mutex_lock(&plain), pthread_cond_wait(&never, &plain);
    return 0;
}

CASE(cancellation) {
    long calls[] = {SYS_read, SYS_clock_nanosleep, SYS_futex};
    for (int each = 0; each < 3; each++) {
        pthread_t thread;
        void *result;
        waiter = 0;
        pthread_create(&thread, 0, wait_in, (void *)calls[each]);
        await_call(&waiter, calls[each]);
        pthread_cancel(thread), pthread_join(thread, &result), SHOW(result == PTHREAD_CANCELED);
    }
}

static volatile int may_exit;

static void *lock_and_exit(void *mutex) {
    pthread_mutex_lock(mutex);
    waiter = gettid();
    while (!may_exit) usleep(1000);
    return 0;
}

/* The kernel writes the thread's rseq area when it runs, and its id and its robust mutexes when it exits. */
CASE(thread_with_stack_and_mutex_on_the_heap) {
    pthread_mutex_t *mutex = evicted(PAGE);
    pthread_mutexattr_t kind;
    pthread_mutexattr_init(&kind), pthread_mutexattr_setrobust(&kind, PTHREAD_MUTEX_ROBUST), pthread_mutex_init(mutex, &kind);
    pthread_attr_t attributes;
    pthread_attr_init(&attributes), pthread_attr_setstack(&attributes, evicted(MIB), MIB);
    pthread_t thread;
    pthread_create(&thread, &attributes, lock_and_exit, mutex);
    while (!waiter) usleep(1000);
    evict(mutex, PAGE);
    may_exit = 1;
    SHOW(pthread_join(thread, 0)), SHOW(pthread_mutex_lock(mutex) == EOWNERDEAD);
}

static pthread_mutex_t *mutexes[2];

static void *hold_both(void *unused) {
    pthread_mutex_lock(mutexes[0]), pthread_mutex_lock(mutexes[1]);
    for (waiter = gettid();;) pause();
    return 0;
}

/* The kernel reaches the shared mutex only through the private one. */
CASE(exit_marks_the_mutexes_of_other_threads) {
    pthread_t thread;
    pthread_mutexattr_t kind;
    pthread_mutexattr_init(&kind), pthread_mutexattr_setrobust(&kind, PTHREAD_MUTEX_ROBUST);
    pthread_mutexattr_setpshared(&kind, PTHREAD_PROCESS_SHARED);
    mutexes[0] = mmap(0, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0), mutexes[1] = evicted(PAGE);
    pthread_mutex_init(mutexes[0], &kind), pthread_mutex_init(mutexes[1], &kind);
    if (fork() == 0) {
        for (pthread_create(&thread, 0, hold_both, 0); !waiter;) usleep(1000);
        _exit(0);
    }
    wait(0), SHOW(pthread_mutex_trylock(mutexes[0]) == EOWNERDEAD);
}

static void *nothing(void *unused) { return 0; }

static int mappings(void) {
    int count = 0;
    FILE *maps = fopen("/proc/self/maps", "r");
    for (int letter; (letter = fgetc(maps)) != EOF;) count += letter == '\n';
    return fclose(maps), count;
}

CASE(many_threads_leave_nothing_behind) {
    pthread_t thread;
    int before = mappings();
    for (int round = 0; round < 150; round++) pthread_create(&thread, 0, nothing, 0), pthread_join(thread, 0);
    SHOW(mappings() - before < 100);
}

/* The C library signals every thread, the pager's too. */
CASE(change_of_ids) {
    pthread_t thread;
    pthread_create(&thread, 0, wait_in, (void *)SYS_read);
    await_call(&waiter, SYS_read);
    SHOW(outcome(setgid(getgid()))), SHOW(digest(ballast, BALLAST));
}

static int write_from_heap(void *text) { return write(1, text, 3); }

CASE(children_that_share_memory) {
    char *text = strcpy(evicted(PAGE), "ok\n"), *stack = evicted(MIB);
    int kinds[] = {CLONE_VM, CLONE_VM | CLONE_VFORK, CLONE_VM | CLONE_SIGHAND}, status;
    for (int each = 0; each < 3; each++) {
        evict(text, PAGE);
        CHECK(waitpid(clone(write_from_heap, stack + MIB, kinds[each] | SIGCHLD, text), &status, 0) > 0);
        SHOW(status);
    }
}

/* In the stress mode, a page of the child is evicted during its very next call. */
CASE(calls_of_forked_children) {
    char *text = strcpy(malloc(2 * PAGE) + PAGE, "inherited\n");
    for (int depth = 0; depth < 2; depth++) {
        if (fork() != 0) break;
        unsigned char flag = *(volatile char *)text;
        mincore((void *)((uintptr_t)text / PAGE * PAGE), PAGE, &flag);
        SHOW(!is_stressed() || !(flag & 1)), SHOW(write(1, text, 10));
    }
    wait(0);
}

/* As on a busy machine, the children answer the pager late, and resume on another CPU. */
CASE(calls_of_delayed_children) {
    enum { CHILDREN = 8 };
    volatile char *text = strcpy(malloc(2 * PAGE) + PAGE, "inherited\n");
    _Atomic int *is_done = mmap(0, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pid_t children[CHILDREN];
    for (int index = 0; index < CHILDREN; index++) {
        CHECK((children[index] = fork()) >= 0);
        while (children[index] == 0) {
            unsigned char flag = *text;
            mincore((void *)((uintptr_t)text / PAGE * PAGE), PAGE, &flag);
            if (flag & 1 && is_stressed()) _exit(1);
            if (*is_done) _exit(0);
        }
    }
    for (int round = 0; round < 60; round++) {
        usleep(15000);
        for (int index = 0; index < CHILDREN; index++) kill(children[index], SIGSTOP);
        usleep(70000);
        for (int index = 0; index < CHILDREN; index++) kill(children[index], SIGCONT);
    }
    *is_done = 1;
    int failed = 0;
    for (int status; wait(&status) > 0;) failed += status != 0;
    SHOW(failed);
}

static void unused(int signal, siginfo_t *info, void *context) {}

CASE(other_programs) {
    enum { WORDS = 1201, SPACING = PAGE + 7 };
    char **words = calloc(WORDS + 1, sizeof *words), *texts = malloc(WORDS * SPACING);
    for (int word = 0; word < WORDS; word++) sprintf(words[word] = texts + word * 37 % WORDS * SPACING, "%d", word);
    words[0] = "sh", words[1] = "-c", words[2] = strdup("echo $# $0 ${1196}; exec grep 'Sig[BI]' /proc/self/status");
    sigset_t set;
    sigemptyset(&set), sigaddset(&set, SIGUSR2), sigprocmask(SIG_BLOCK, &set, 0);
    signal(SIGHUP, SIG_IGN), handle(SIGUSR1, unused, 0);
    pid_t child;
    int failed = posix_spawn(&child, "/bin/sh", 0, 0, words, environ);
    wait(0), SHOW(failed);
    SHOW(posix_spawn(&child, strdup("/absent"), 0, 0, words, environ));
    if (vfork() == 0) signal(SIGUSR1, SIG_DFL), execv("/bin/sh", words), _exit(1);
    wait(0), raise(SIGUSR1);
    if (fork() == 0) execv("/bin/sh", words), _exit(1);
    wait(0), SHOW(system("exit 3"));
    execv("/bin/sh", words);
}
