/* Signal frames: the gate copies them, and must keep all that is in them and around them. */
#include "cases.h"

#include <linux/filter.h>
#include <linux/futex.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <sys/prctl.h>

static volatile long arrived;

static void spoil_vectors(int signal, siginfo_t *info, void *context) {
    arrived++;
    if (__builtin_cpu_supports("avx")) __asm__ volatile("vzeroall");
}

CASE(upper_halves_and_red_zone_survive) {
    long values[4] = {1, 2, 3, 4}, number = SYS_tkill, below = 5;
    handle(SIGUSR1, spoil_vectors, 0);
    if (__builtin_cpu_supports("avx"))
        __asm__ volatile("vmovdqu %0, %%ymm7; mov %2, -128(%%rsp); syscall; mov -128(%%rsp), %2; vmovdqu %%ymm7, %0"
                         : "+m"(values), "+a"(number), "+d"(below) : "D"(gettid()), "S"(SIGUSR1) : "rcx", "r11", "xmm7");
    SHOW(values[2]), SHOW(values[3]), SHOW(below);
}

/* Whether frames with a pattern are intact after a call at the deepest level, which must never return another result. */
static int descend(int depth) {
    volatile long pattern[96];
    int word = 1, is_intact = 1;
    for (int each = 0; each < 96; each++) pattern[each] = depth + each;
    is_intact = depth ? descend(depth - 1) : outcome(syscall(SYS_futex, &word, FUTEX_WAIT_PRIVATE, 0, 0)) == -EAGAIN;
    for (int each = 0; each < 96; each++) is_intact &= pattern[each] == depth + each;
    return is_intact;
}

CASE(signals_at_any_instruction) {
    int is_intact = 1;
    handle(SIGALRM, spoil_vectors, SA_RESTART), set_timer(200, 200);
    for (int round = 0; arrived < (is_stressed() ? 200 : 3000); round++) is_intact &= descend(round % 12);
    set_timer(0, 0), SHOW(is_intact);
}

static void answer_call(int signal, siginfo_t *info, void *given) {
    ucontext_t *context = given;
    SHOW(info->si_syscall), SHOW(context->uc_mcontext.gregs[REG_RDI]);
    context->uc_mcontext.gregs[REG_RAX] = -ENOSYS, sigaddset(&context->uc_sigmask, SIGHUP);
}

CASE(handler_of_a_seccomp_trap_changes_the_context) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_getpgid, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    sigset_t mask;
    handle(SIGSYS, answer_call, 0);
    CHECK(!prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) && !prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){4, rules}));
    SHOW(outcome(getpgid(7))), sigprocmask(SIG_BLOCK, 0, &mask), SHOW(sigismember(&mask, SIGHUP));
}

CASE(clone_that_keeps_the_stack) {
    long child = SYS_clone;
    int status;
    __asm__ volatile("syscall; test %%rax, %%rax; jnz 1f; mov $3, %%edi; mov %3, %%eax; syscall; 1:"
                     : "+a"(child) : "D"(CLONE_VM | CLONE_VFORK | SIGCHLD), "S"(0), "i"(SYS_exit) : "rcx", "r11", "memory");
    SHOW(waitpid(child, &status, 0) == child), SHOW(status);
}
