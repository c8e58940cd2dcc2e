/* Signals: what interrupts a call, and what a handler sees. */
#include "cases.h"

#include <fenv.h>
#include <poll.h>
#include <setjmp.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <ucontext.h>

#define SS_AUTODISARM (1 << 31)

static volatile long arrived;
static volatile pid_t main_id;
static volatile long awaited_call;
static int ends[2];
static sigjmp_buf back;

static void count(int signal, siginfo_t *info, void *context) { arrived++; }
static void jump(int signal, siginfo_t *info, void *context) { siglongjmp(back, signal); }

static uint64_t mask_now(void) {
    uint64_t mask;
    syscall(SYS_rt_sigprocmask, SIG_BLOCK, 0, &mask, 8);
    return mask;
}

static void *interrupt_main(void *unused) {
    await_call(&main_id, awaited_call);
    syscall(SYS_tgkill, getpid(), main_id, SIGUSR1);
    return 0;
}

/* SIGUSR1 arrives once this thread waits in a call. */
static void interrupt_in(long call) {
    pthread_t thread;
    main_id = gettid(), awaited_call = call;
    CHECK(pthread_create(&thread, 0, interrupt_main, 0) == 0 && pthread_detach(thread) == 0);
}

/* Whether the thread is at its `syscall` instruction or after it, and with which rax. */
static void show_call(int signal, siginfo_t *info, void *context) {
    greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;
    SHOW(memcmp((char *)registers[REG_RIP], "\x0f\x05", 2) == 0);
    SHOW(memcmp((char *)registers[REG_RIP] - 2, "\x0f\x05", 2) == 0);
    SHOW(registers[REG_RAX]), SHOW(registers[REG_RDX]);
    CHECK(write(ends[1], "x", 1) == 1);
}

CASE(interrupted_and_restarted_calls) {
    for (int restarts = 0; restarts < 2; restarts++) {
        CHECK(pipe(ends) == 0);
        handle(SIGUSR1, show_call, restarts * SA_RESTART);
        char *buffer = evicted(PAGE);
        interrupt_in(SYS_read);
        SHOW(outcome(read(ends[0], buffer, 7))), SHOW(*buffer);
    }
    struct timespec *left = evicted(PAGE);
    handle(SIGUSR1, count, SA_RESTART);
    interrupt_in(SYS_clock_nanosleep);
    SHOW(outcome(nanosleep(&(struct timespec){10000}, left))), SHOW(left->tv_sec / 1000);
}

static void *interrupt_fetch(void *buffer) {
    for (unsigned char is_resident = 0; !(is_resident & 1);) mincore(buffer, PAGE, &is_resident);
    if (!getenv("WEFT_RUN") || getenv("JOB_FITS")) await_call(&main_id, SYS_sendmmsg);
    kill(getpid(), SIGUSR1);
    return 0;
}

/* The only signal arrives once the gate has fetched a third of the buffer. It must go to the main thread, and interrupt the call. */
CASE(signal_during_the_fetch) {
    pthread_t thread;
    CHECK(socketpair(AF_UNIX, SOCK_STREAM, 0, ends) == 0);
    while (send(ends[0], ballast, MIB / 8, MSG_DONTWAIT) > 0) {}
    struct iovec vector = {evicted(6 * MIB), 6 * MIB};
    handle(SIGUSR1, count, 0), main_id = gettid();
    pthread_create(&thread, 0, interrupt_fetch, vector.iov_base + 2 * MIB);
    /* This call is never split, so its whole buffer is fetched first. */
    SHOW(outcome(sendmmsg(ends[0], &(struct mmsghdr){{.msg_iov = &vector, .msg_iovlen = 1}}, 1, 0))), SHOW(arrived);
}

static void *call_for_ever(void *unused) {
    while (getppid() > 0) {}
    return 0;
}

static volatile long in_main;

static void note_main(int signal, siginfo_t *info, void *context) {
    in_main += gettid() == main_id && info->si_code == SI_KERNEL, arrived++;
}

/* Other threads make calls all the time, and take none of the process's signals from the main thread. */
CASE(main_thread_gets_the_signals) {
    pthread_t thread;
    handle(SIGALRM, note_main, 0), main_id = gettid();
    for (int each = 0; each < 3; each++) pthread_create(&thread, 0, call_for_ever, 0);
    for (long round = 1; round <= 30; round++)
        for (set_timer(500, 0); arrived < round;) usleep(5000);
    /* Natively, a thread that is just starting can take one. */
    SHOW(in_main >= 27);
}

static void *signal_process(void *unused) {
    await_call(&main_id, SYS_ppoll);
    kill(getpid(), SIGUSR1);
    while (!arrived) usleep(1000);
    CHECK(write(ends[1], "x", 1) == 1);
    return 0;
}

CASE(other_thread_gets_what_the_main_thread_blocks_in_a_call) {
    pthread_t thread;
    sigset_t all;
    CHECK(pipe(ends) == 0);
    sigfillset(&all), handle(SIGUSR1, count, 0), main_id = gettid();
    pthread_create(&thread, 0, signal_process, 0);
    SHOW(outcome(ppoll(&(struct pollfd){ends[0], POLLIN}, 1, 0, &all)));
}

/* No signal shortens a transfer to a regular file, or keeps it from ending. */
CASE(signal_storm) {
    int file = scratch_file(0);
    handle(SIGALRM, count, 0);
    set_timer(500, 500);
    SHOW(outcome(write(file, ballast, BALLAST)));
    memset(ballast, 0, BALLAST);
    SHOW(outcome(pread(file, ballast, BALLAST, 0)));
    for (int round = 0; round < 200; round++) CHECK(pread(file, ballast + round * 25 * PAGE, 9, round * 25 * PAGE) == 9);
    set_timer(0, 0);
    SHOW(digest(ballast, BALLAST)), SHOW(mask_now());
}

static void show_mask(int signal, siginfo_t *info, void *context) {
    SHOW(signal), SHOW(mask_now()), SHOW(*(uint64_t *)&((ucontext_t *)context)->uc_sigmask);
}

CASE(masks) {
    sigset_t *set = evicted(PAGE), all;
    sigfillset(&all);
    CHECK(sigaction(SIGUSR1, &(struct sigaction){.sa_sigaction = show_mask, .sa_mask = all, .sa_flags = SA_SIGINFO}, 0) == 0);
    raise(SIGUSR1), SHOW(mask_now());
    handle(SIGUSR1, show_mask, SA_NODEFER);
    raise(SIGUSR1);
    sigprocmask(SIG_SETMASK, &all, 0), SHOW(mask_now());
    sigemptyset(set), sigaddset(set, SIGSYS), sigaddset(set, SIGHUP);
    struct epoll_event event;
    raise(SIGUSR1), SHOW(outcome(sigsuspend(set)));
    raise(SIGUSR1), SHOW(outcome(ppoll(0, 0, 0, set)));
    raise(SIGUSR1), SHOW(outcome(pselect(0, 0, 0, 0, 0, set)));
    raise(SIGUSR1), SHOW(outcome(epoll_pwait(epoll_create1(0), &event, 1, -1, set)));
    raise(SIGUSR2), SHOW(sigwaitinfo(&all, 0)), SHOW(mask_now());
}

CASE(actions) {
    struct sigaction *found = evicted(PAGE);
    handle(SIGUSR1, count, SA_RESETHAND | SA_RESTART | 0x400);
    sigaction(SIGUSR1, 0, found), SHOW(found->sa_flags), SHOW(found->sa_sigaction == count);
    raise(SIGUSR1), sigaction(SIGUSR1, 0, found), SHOW(found->sa_handler), SHOW(arrived);
    sigaction(SIGSEGV, 0, found), SHOW(found->sa_handler);
    SHOW(outcome(sigaction(SIGKILL, found, 0))), SHOW(outcome(syscall(SYS_rt_sigaction, 65, 0, found, 8)));
    handle(SIGSYS, count, 0), raise(SIGSYS), SHOW(arrived);
    signal(SIGBUS, SIG_IGN), raise(SIGBUS);
}

static int is_pending(int signal) {
    sigset_t *set = evicted(PAGE);
    CHECK(sigpending(set) == 0);
    return sigismember(set, signal);
}

static sigset_t only_sigsys;

/* Returns whether this is the child. Its parent sends it SIGSYS once it waits in a call, and then another signal or a byte. */
static int receives_during(long call, int second) {
    int status;
    fflush(stdout), main_id = fork();
    if (main_id == 0) return 1;
    await_call(&main_id, call);
    kill(main_id, SIGSYS), kill(main_id, second);
    if (!second) usleep(20000), CHECK(write(ends[1], "x", 1) == 1);
    wait(&status), SHOW(status);
    return 0;
}

static void *raise_sigsys(void *unused) {
    raise(SIGSYS), SHOW(is_pending(SIGSYS)), SHOW(arrived);
    pthread_sigmask(SIG_UNBLOCK, &only_sigsys, 0), SHOW(arrived);
    return 0;
}

CASE(blocked_sigsys) {
    sigset_t none;
    siginfo_t *info = evicted(PAGE);
    sigemptyset(&none), sigemptyset(&only_sigsys), sigaddset(&only_sigsys, SIGSYS);
    handle(SIGSYS, count, 0), sigprocmask(SIG_BLOCK, &only_sigsys, 0);
    SHOW(is_pending(SIGSYS)), raise(SIGSYS), raise(SIGSYS), kill(getpid(), SIGSYS), SHOW(is_pending(SIGSYS)), SHOW(arrived);
    if (fork() == 0) _exit(is_pending(SIGSYS));
    int status;
    wait(&status), SHOW(status);
    sigprocmask(SIG_UNBLOCK, &only_sigsys, 0), SHOW(arrived), sigprocmask(SIG_BLOCK, &only_sigsys, 0);
    raise(SIGSYS), SHOW(outcome(sigsuspend(&none))), SHOW(arrived), SHOW(mask_now());
    sigqueue(getpid(), SIGSYS, (union sigval){7}), SHOW(sigwaitinfo(&only_sigsys, info)), SHOW(info->si_value.sival_int);
    raise(SIGSYS), signal(SIGSYS, SIG_IGN), SHOW(is_pending(SIGSYS));
}

CASE(blocked_sigsys_during_calls) {
    pthread_t other;
    char byte;
    sigemptyset(&only_sigsys), sigaddset(&only_sigsys, SIGSYS);
    handle(SIGSYS, count, 0), handle(SIGUSR1, count, 0), sigprocmask(SIG_BLOCK, &only_sigsys, 0);
    CHECK(pipe(ends) == 0);
    if (receives_during(SYS_read, 0)) SHOW(outcome(read(ends[0], &byte, 1))), exit(is_pending(SIGSYS));
    if (receives_during(SYS_read, SIGUSR1)) SHOW(outcome(read(ends[0], &byte, 1))), exit(arrived);
    if (receives_during(SYS_rt_sigtimedwait, 0)) exit(sigwaitinfo(&only_sigsys, 0));
    pthread_create(&other, 0, raise_sigsys, 0), pthread_join(other, 0);
}

static void note_value(int signal, siginfo_t *info, void *context) { arrived += info->si_value.sival_int == arrived; }

static void *queue_values(void *thread) {
    for (int value = 0; value < 300; value++) CHECK(!pthread_sigqueue((pthread_t)thread, SIGRTMIN, (union sigval){value}));
    return 0;
}

CASE(real_time_signals_keep_their_order) {
    pthread_t sender;
    int file = open("/dev/zero", O_RDONLY);
    handle(SIGRTMIN, note_value, SA_RESTART);
    pthread_create(&sender, 0, queue_values, (void *)pthread_self());
    for (long round = 0; pthread_tryjoin_np(sender, 0); round++) (void)!read(file, ballast + round * 99 * PAGE % BALLAST, 9);
    sched_yield(), SHOW(arrived);
}

static ucontext_t outer, inner;

static void in_coroutine(void) {
    swapcontext(&inner, &outer);
    for (set_timer(1000, 1000); !arrived;) {}
    raise(SIGALRM), set_timer(0, 0), SHOW(arrived > 1);
}

CASE(coroutine_on_the_heap) {
    handle(SIGALRM, count, SA_RESTART);
    getcontext(&inner);
    inner.uc_stack = (stack_t){.ss_sp = evicted(MIB), .ss_size = MIB}, inner.uc_link = &outer;
    makecontext(&inner, in_coroutine, 0);
    swapcontext(&outer, &inner), evict(inner.uc_stack.ss_sp, MIB), swapcontext(&outer, &inner);
}

static stack_t alternate;

static void show_stack(int signal, siginfo_t *info, void *context) {
    stack_t now;
    sigaltstack(0, &now);
    SHOW((size_t)((char *)&now - (char *)alternate.ss_sp) < alternate.ss_size), SHOW(now.ss_flags);
    SHOW(((ucontext_t *)context)->uc_stack.ss_size), SHOW(outcome(sigaltstack(&(stack_t){.ss_flags = SS_DISABLE}, 0)));
}

static int recurse(volatile char *above) {
    volatile char frame[1000];
    return arrived < 0 ? 0 : (frame[0] = *above, recurse(frame) + frame[1]);
}

CASE(alternate_stacks) {
    stack_t now;
    sigaltstack(0, &now), SHOW(now.ss_flags);
    alternate = (stack_t){.ss_sp = evicted(MIB), .ss_size = MIB};
    for (int round = 0; round < 3; round++) {
        alternate.ss_flags = round == 1 ? SS_AUTODISARM : 0;
        sigaltstack(&alternate, 0);
        handle(SIGUSR1, show_stack, round < 2 ? SA_ONSTACK : 0);
        raise(SIGUSR1), sigaltstack(0, &now), SHOW(now.ss_flags), SHOW(now.ss_size);
    }
    setrlimit(RLIMIT_STACK, &(struct rlimit){8 * MIB, 8 * MIB});
    handle(SIGSEGV, jump, SA_ONSTACK), evict(alternate.ss_sp, MIB);
    int signal = sigsetjmp(back, 1);
    SHOW(signal ? signal : recurse(""));
}

/* The buffer of an abandoned call can be evicted again. */
CASE(jump_out_of_a_call) {
    char *buffer = evicted(MIB);
    CHECK(pipe(ends) == 0);
    handle(SIGUSR1, jump, SA_RESTART), interrupt_in(SYS_read);
    if (!sigsetjmp(back, 1)) CHECK(read(ends[0], buffer, MIB) < 0);
    evict(buffer, MIB), SHOW(mask_now());
}

static void spoil_registers(int signal, siginfo_t *info, void *context) {
    SHOW(fegetround());
    __asm__ volatile("pxor %%xmm5, %%xmm5" ::: "xmm5");
}

CASE(registers_survive) {
    register long number __asm__("rax") = SYS_tkill, fourth __asm__("r10") = 4;
    long thread = gettid(), kept = 77, carry = 0;
    handle(SIGUSR1, spoil_registers, 0), fesetround(FE_UPWARD);
    number = SYS_tkill, fourth = 4;
    __asm__ volatile("movq %1, %%xmm5; stc; syscall; setc %b2; movq %%xmm5, %1"
                     : "+r"(number), "+r"(kept), "+d"(carry), "+r"(fourth) : "D"(thread), "S"(SIGUSR1)
                     : "rcx", "r11", "xmm5", "memory");
    long result = number, after = fourth;
    SHOW(result), SHOW(after), SHOW(kept), SHOW(carry), SHOW(fegetround());
}

CASE(crashes) {
    setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
    for (int way = 0, status; way < 4; way++) {
        if (fork() == 0) {
            if (way == 1) signal(SIGSEGV, SIG_IGN);
            if (way < 2) *(volatile int *)8 = 0;
            raise(way == 2 ? SIGSYS : SIGBUS), _exit(0);
        }
        wait(&status), SHOW(status);
    }
}
