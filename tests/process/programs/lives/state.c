/* What a process inherits: its environment, its limits, and the state of its signals. */
#include "lives.h"

static const struct { int resource; rlim_t least; } LIMITS[] = {
    {RLIMIT_NOFILE, 40}, {RLIMIT_STACK, 1 << 20}, {RLIMIT_AS, 8L << 30}, {RLIMIT_DATA, 4L << 30}, {RLIMIT_FSIZE, 0}, {RLIMIT_MEMLOCK, 0},
};

void change_environment(void) {
    switch (below(5)) {
    case 0: clearenv(), setenv("LIFE_EXACT", "1", 1); break;
    case 1: setenv("LD_PRELOAD", "libm.so.6", 1); break;
    case 2: unsetenv("LD_PRELOAD"); break;
    default: setenv((char[]){'L', 'I', 'F', 'E', '_', 'A' + below(4), 0}, path, 1);
    }
}

void change_limit(void) {
    typeof(*LIMITS) *chosen = &PICK(LIMITS);
    struct rlimit limit;
    getrlimit(chosen->resource, &limit);
    rlim_t wanted = chosen->least << below(3);
    limit.rlim_cur = wanted < limit.rlim_max ? wanted : limit.rlim_max;
    if (below(2)) limit.rlim_max = limit.rlim_cur;
    MUST(setrlimit(chosen->resource, &limit) == 0);
}

/* Weft's variables are visible in an environment that was inherited from `weft run`. Shells change the order. */
static void report_environment(void) {
    uint64_t sum = 0, count = 0, is_exact = getenv("LIFE_EXACT") != NULL;
    for (char **entry = environ; entry && *entry; entry++) {
        uint64_t hash = 0;
        for (char *at = *entry; *at; at++) hash = hash * 1099511628211 + *at;
        if (is_exact || strncmp(*entry, "LIFE_", 5) == 0) sum += hash, count++;
    }
    say("%lu variables %016lx", count, sum);
}

void report_state(void) {
    char signals[66] = "", limits[200] = "";
    sigset_t blocked, pending;
    pthread_sigmask(SIG_BLOCK, NULL, &blocked);
    sigpending(&pending);
    for (int number = 1; number <= 64; number++) {
        struct sigaction action = {0};
        sigaction(number, NULL, &action);
        int kind = action.sa_handler == SIG_DFL ? 0 : action.sa_handler == SIG_IGN ? 1 : 2;
        /* Which thread takes SIGCHLD depends on timing. The gate needs SIGSYS, and the C library the two after that. */
        int is_compared = number != SIGCHLD && (number < SIGSYS || number >= SIGRTMIN);
        signals[number - 1] = is_compared ? 'a' + kind + 3 * sigismember(&blocked, number) + 6 * sigismember(&pending, number) : '-';
    }
    for (int index = 0; index < COUNT(LIMITS); index++) {
        struct rlimit limit;
        getrlimit(LIMITS[index].resource, &limit);
        sprintf(limits + strlen(limits), " %ld/%ld", limit.rlim_cur, limit.rlim_max);
    }
    say("signals %s, limits%s", signals, limits);
    report_environment();
}
