/* Signal actions and masks, and signals that interrupt calls or report faults. */
#include "lives.h"
#include <setjmp.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <time.h>

#define BUFFER_BYTES (1 << 20)

static int ends[2];
static volatile int ticks_left;
static sigjmp_buf recovery;

static int draw_signal(void) {
    int numbers[] = {SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGPIPE, SIGWINCH, SIGRTMIN, SIGRTMIN + 5};
    return PICK(numbers);
}

void set_handler(int number, void (*handler)(int), int flags) {
    MUST(sigaction(number, &(struct sigaction){.sa_handler = handler, .sa_flags = flags}, NULL) == 0);
}

void set_blocked(int number, int is_blocked) {
    sigset_t one;
    sigemptyset(&one);
    sigaddset(&one, number);
    pthread_sigmask(is_blocked ? SIG_BLOCK : SIG_UNBLOCK, &one, NULL);
}

static void describe(int number, siginfo_t *info, void *context) {
    stack_t stack;
    sigaltstack(NULL, &stack);
    say("signal %d, code %d, stack %d, %016lx", number, info->si_code, stack.ss_flags, digest());
}

static void catch(int number) {
    static const int flags[] = {0, SA_RESTART, SA_ONSTACK, SA_NODEFER};
    struct sigaction action = {.sa_sigaction = describe, .sa_flags = SA_SIGINFO | PICK(flags)};
    sigaddset(&action.sa_mask, draw_signal());
    MUST(sigaction(number, &action, NULL) == 0);
}

void change_signals(void) {
    int number = draw_signal();
    switch (below(5)) {
    case 0: return set_handler(number, SIG_IGN, 0);
    case 1: return set_blocked(number, 1);
    case 2: return set_blocked(number, 0);
    case 3: return MUST(sigaltstack(&(stack_t){.ss_sp = malloc(1 << 16), .ss_size = 1 << 16}, NULL) == 0);
    default: catch(number);
    }
}

/* To this thread, where it stays pending if it is blocked. */
void send_signal(void) {
    int number = draw_signal();
    catch(number);
    if (below(2)) raise(number);
    else pthread_sigqueue(pthread_self(), number, (union sigval){0});
}

static void tick(int number) {
    if (--ticks_left == 0 && write(ends[1], "x", 1) != 1) _exit(97);
}

/* A timer interrupts a read with a large buffer. If the read restarts, the third signal ends it. */
void interrupt_call(void) {
    int restarts = below(2), kind = below(3);
    struct sigevent event = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = SIGALRM, ._sigev_un._tid = gettid()};
    char *buffer = malloc(BUFFER_BYTES);
    timer_t timer;
    MUST((kind == 0 ? pipe(ends) : socketpair(AF_UNIX, kind == 1 ? SOCK_STREAM : SOCK_DGRAM, 0, ends)) == 0);
    ticks_left = restarts ? 3 : -1;
    set_handler(SIGALRM, tick, restarts ? SA_RESTART : 0);
    set_blocked(SIGALRM, 0);
    MUST(timer_create(CLOCK_MONOTONIC, &event, &timer) == 0);
    MUST(timer_settime(timer, 0, &(struct itimerspec){{0, 2000000}, {0, 2000000}}, NULL) == 0);
    long result = read(ends[0], buffer, BUFFER_BYTES), detail = result < 0 ? errno : buffer[0];
    timer_delete(timer);
    set_handler(SIGALRM, SIG_IGN, 0);
    say("read %ld, %ld", result, detail);
    close(ends[0]), close(ends[1]), free(buffer);
}

static void recover(int number) { siglongjmp(recovery, number); }

/* A guard page in a block of the heap. */
void catch_fault(void) {
    char *block;
    MUST(posix_memalign((void **)&block, 4096, 1 << 16) == 0 && mprotect(block, 4096, PROT_NONE) == 0);
    set_handler(SIGSEGV, recover, SA_RESETHAND | (below(2) ? SA_ONSTACK : 0));
    set_blocked(SIGSEGV, 0);
    int number = sigsetjmp(recovery, 1);
    if (number == 0) *(volatile char *)block = 1;
    say("fault %d", number);
    MUST(mprotect(block, 4096, PROT_READ | PROT_WRITE) == 0);
    free(block);
}
