/* Threads of every kind, fork handlers, and libraries that are loaded later. */
#include "lives.h"
#include <dlfcn.h>
#include <gnu/libc-version.h>
#include <linux/futex.h>
#include <sched.h>
#include <threads.h>

#define STACK_BYTES (256 << 10)

int has_timer_thread;
static pthread_mutex_t log_lock = PTHREAD_MUTEX_INITIALIZER, registry = PTHREAD_MUTEX_INITIALIZER;
static pthread_t logger;
static volatile int is_logging;
static sem_t *loading;

static void await(sem_t *done) {
    while (sem_wait(done) != 0) MUST(errno == EINTR);
}

static void *work(void *done) {
    take_steps(1 + below(3));
    void *result = (void *)below(100);
    if (done) sem_post(done);
    return result;
}

static int work_in_c11(void *unused) { return (long)work(unused); }

/* The C library holds a lock while it starts this thread, and a child that was forked meanwhile would never get it. So wait for it. */
static void work_for_timer(union sigval done) {
    timer_t timer;
    MUST(timer_create(CLOCK_MONOTONIC, &(struct sigevent){.sigev_notify = SIGEV_THREAD}, &timer) == 0 && timer_delete(timer) == 0);
    work(done.sival_ptr);
}

static int work_without_c_library(void *sum) {
    *(uint64_t *)sum = digest();
    return 0;
}

static void *wait_for_ever(void *started) {
    sem_post(started);
    for (;;) pause();
    return NULL;
}

static void run_raw_thread(void) {
    int flags = CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SIGHAND | CLONE_THREAD | CLONE_CHILD_CLEARTID;
    char *stack = malloc(STACK_BYTES);
    volatile int is_running = 1;
    uint64_t sum;
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    MUST(clone(work_without_c_library, stack + STACK_BYTES, flags, &sum, NULL, NULL, &is_running) > 0);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    while (is_running) syscall(SYS_futex, &is_running, FUTEX_WAIT, 1, NULL);
    say("raw thread %016lx", sum);
    free(stack);
}

static void run_timer_thread(sem_t *done) {
    struct sigevent event = {.sigev_notify = SIGEV_THREAD, .sigev_notify_function = work_for_timer, .sigev_value.sival_ptr = done};
    timer_t timer;
    has_timer_thread = 1;
    MUST(timer_create(CLOCK_MONOTONIC, &event, &timer) == 0);
    MUST(timer_settime(timer, 0, &(struct itimerspec){.it_value.tv_nsec = 1}, NULL) == 0);
    await(done);
    timer_delete(timer);
}

/* The caller waits for each, so only one thread at a time draws numbers. */
void run_thread(void) {
    int kind = below(8), number;
    void *result = NULL, *stack = NULL;
    pthread_attr_t attributes;
    pthread_t thread;
    sem_t done;
    sem_init(&done, 0, 0);
    pthread_attr_init(&attributes);
    say("thread of kind %d", kind);
    switch (kind) {
    case 0:
        MUST(thrd_create(&thread, work_in_c11, NULL) == thrd_success && thrd_join(thread, &number) == thrd_success);
        return say("result %d", number);
    case 1: return run_timer_thread(&done);
    case 2: return run_raw_thread();
    case 3:
        pthread_attr_setdetachstate(&attributes, PTHREAD_CREATE_DETACHED);
        MUST(pthread_create(&thread, &attributes, work, &done) == 0);
        return await(&done);
    case 4:
        MUST(posix_memalign(&stack, 4096, STACK_BYTES) == 0 && pthread_attr_setstack(&attributes, stack, STACK_BYTES) == 0);
        break;
    case 5: pthread_attr_setstacksize(&attributes, STACK_BYTES); break;
    }
    MUST(pthread_create(&thread, &attributes, kind == 6 ? wait_for_ever : work, &done) == 0);
    await(&done);
    if (kind == 6) pthread_cancel(thread);
    MUST(pthread_join(thread, &result) == 0);
    say("result %ld", (long)result);
    free(stack);
}

static void *log_for_ever(void *unused) {
    for (long round = 0; is_logging; round++, usleep(200)) {
        pthread_mutex_lock(&log_lock);
        FILE *log = fopen("/dev/null", "ae");
        free(memset(malloc(1 + round % 100 * 4000), 1, 1));
        usleep(200);
        if (log) fclose(log);
        pthread_mutex_unlock(&log_lock);
    }
    return unused;
}

static void lock_log(void) { pthread_mutex_lock(&log_lock); }
static void unlock_log(void) { pthread_mutex_unlock(&log_lock); }
static void forget_logger(void) { is_logging = 0, unlock_log(); }
static void register_log(void) { pthread_atfork(lock_log, unlock_log, forget_logger); }

void stop_logger(void) {
    if (is_logging) is_logging = 0, pthread_join(logger, NULL);
}

/* A thread that opens streams and allocates under a lock, which a fork handler takes. */
void toggle_logger(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    if (is_logging) return stop_logger();
    sigset_t all, before;
    pthread_once(&once, register_log);
    is_logging = 1;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    MUST(pthread_create(&logger, NULL, log_for_ever, NULL) == 0);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
}

/* Before glibc 2.36, Weft defers signals until `fork` returns. */
static int is_modern(void) { return strverscmp(gnu_get_libc_version(), "2.36") >= 0; }

static __thread int was_blocked;

static int allocate_and_check_mask(void) {
    sigset_t blocked;
    pthread_sigmask(SIG_BLOCK, NULL, &blocked);
    free(memset(malloc(300000), 1, 300000));
    return sigismember(&blocked, SIGPWR);
}

/* A child does not have its own path yet, so this prints only what must not happen. */
static void after_fork(void) {
    if (allocate_and_check_mask() != was_blocked && is_modern()) say("the mask has changed in a fork handler");
}

static void before_fork(void) { was_blocked = allocate_and_check_mask(), say("before a fork %016lx", digest()); }
void add_fork_handlers(void) { pthread_atfork(before_fork, after_fork, after_fork); }

/* The constructor of plugin.c calls this. */
void enlist(void) {
    if (loading) sem_post(loading);
    pthread_mutex_lock(&registry);
    pthread_mutex_unlock(&registry);
}

static void *load(void *flags) {
    char name[4200];
    snprintf(name, sizeof name, "%s.so", program);
    void *plugin = dlopen(name, (long)flags);
    MUST(plugin != NULL);
    return plugin;
}

void use_plugin(void) {
    static const long flags[] = {RTLD_NOW, RTLD_LAZY | RTLD_GLOBAL, RTLD_NOW | RTLD_DEEPBIND};
    void *plugin = load((void *)PICK(flags));
    char *(*describe)(void) = dlsym(plugin, "describe"), *text = describe();
    say("plug-in %s", text);
    free(text);
    /* The error of a failed look-up outlasts other calls. */
    MUST(dlsym(plugin, "absent") == NULL && sbrk(0) && brk(sbrk(0)) == 0);
    say("error kept: %d", dlerror() != NULL);
    MUST(dlclose(plugin) == 0);
}

/* Another thread holds the loader's lock, and waits for this one. */
void fork_during_dlopen(void) {
    pthread_t thread;
    void *plugin;
    sem_t started;
    sem_init(loading = &started, 0, 0);
    pthread_mutex_lock(&registry);
    MUST(pthread_create(&thread, NULL, load, (void *)RTLD_NOW) == 0);
    await(&started);
    pid_t child = fork();
    if (child == 0) _exit(digest() % 90);
    report_status("child during dlopen", wait_for(child, 0));
    pthread_mutex_unlock(&registry);
    MUST(pthread_join(thread, &plugin) == 0 && dlclose(plugin) == 0);
    loading = NULL;
}
