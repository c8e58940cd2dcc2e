/* What range_member.py cannot do in Python: atomic instructions, fences, and accesses that survive SIGBUS. */
#include <sched.h>
#include <setjmp.h>
#include <signal.h>
#include <stdint.h>
#include <time.h>

#define WORDS 512
typedef volatile int64_t word;

static __thread sigjmp_buf on_bus;

static void bus(int signal) { siglongjmp(on_bus, signal); }

void survive_sigbus(void) { signal(SIGBUS, bus); }

/* These two return -1 for SIGBUS. */
int64_t load(word *at) { return sigsetjmp(on_bus, 1) ? -1 : *at; }

int64_t add(word *at, int64_t amount) {
    return sigsetjmp(on_bus, 1) ? -1 : __atomic_add_fetch(at, amount, __ATOMIC_SEQ_CST);
}

/* Increments the first word of a page until the page has come back `turns` times, and returns how often. Each round also
 * stores across the end of the page, which needs two pages at once. A turn of 20 ms ends too, because the others may be done. */
int64_t increment(word *page, int64_t turns) {
    int64_t count = 0;
    for (int64_t last = *page, began = clock(); turns > 0; count++) {
        *(word *)((char *)(page + WORDS) - 4) = count;
        int64_t before = __atomic_fetch_add(page, 1, __ATOMIC_SEQ_CST);
        if (before != last || (count % 1024 == 0 && clock() - began > CLOCKS_PER_SEC / 50)) turns--, began = clock();
        last = before + 1;
    }
    return count;
}

/* How many of the first words of `pages` pages this process changes from zero. */
int64_t race(word *first, int64_t pages) {
    int64_t won = 0;
    for (int64_t page = 0; page < pages; page++) won += __sync_bool_compare_and_swap(first + page * WORDS, 0, 1);
    return won;
}

static void barrier(word *counter, int64_t *arrivals) {
    __atomic_fetch_add(counter, 1, __ATOMIC_SEQ_CST);
    for (*arrivals += 4; *counter < *arrivals;) nanosleep(&(struct timespec){0, 20000}, 0);
}

/* Litmus tests for four nodes, on eight pages. All have copies of x and y when a test begins. Returns the forbidden outcomes. */
int64_t litmus(word *first, int64_t node, int64_t rounds) {
    word *x = first, *y = first + WORDS, *counter = first + 2 * WORDS, *seen = first + 4 * WORDS;
    word *own = node % 2 ? y : x, *other = node % 2 ? x : y;
    int64_t arrivals = 0, forbidden = 0;
    for (int64_t value = 1; value <= 3 * rounds; value++) {
        (void)*x, (void)*y, barrier(counter, &arrivals);
        int64_t is_old = 0;
        if (value % 3 == 0) { /* Message passing: a reader of the second store sees the first. */
            if (node == 0) *x = value, *y = value;
            while (*y != value) sched_yield();
            forbidden += *x != value;
        } else if (value % 3 == 1) { /* Store buffering: of two writers with a fence, one sees the other's store. */
            if (node < 2) *own = value, __atomic_thread_fence(__ATOMIC_SEQ_CST), is_old = *other != value;
        } else if (node < 2) { /* Independent reads of independent writes: two readers see the same order. */
            *own = value;
        } else {
            while (*own != value) sched_yield();
            is_old = *other != value;
        }
        seen[node * WORDS] = is_old;
        barrier(counter, &arrivals);
        forbidden += node == 0 && ((seen[0] && seen[WORDS]) || (seen[2 * WORDS] && seen[3 * WORDS]));
    }
    return forbidden;
}
