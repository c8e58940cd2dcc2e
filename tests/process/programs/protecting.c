/* One thread makes pages read-only for a moment, as a garbage collector does, while another has them evicted.
 * The process is not dumpable, so an ordinary user cannot open /proc/self/mem again. */
#define _GNU_SOURCE
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>

enum { PAGE = 4096, PAGES = 8192, RUN = 1000, ROUNDS = 12 };

static long (*pages)[PAGE / sizeof(long)];
static _Atomic int is_done;

static void *protect(void *unused) {
    while (!is_done) {
        void *at = pages[random() % (PAGES - RUN)];
        mprotect(at, RUN * PAGE, PROT_READ), mprotect(at, RUN * PAGE, PROT_READ | PROT_WRITE);
    }
    return 0;
}

int main(void) {
    pthread_t thread;
    long wrong = 0;
    pages = aligned_alloc(PAGE, PAGES * PAGE);
    for (long page = 0; page < PAGES; page++)
        for (long word = 0; word < PAGE / 8; word++) pages[page][word] = word ? random() << 33 ^ random() : ~page;
    prctl(PR_SET_DUMPABLE, 0);
    pthread_create(&thread, 0, protect, 0);
    for (int round = 0; round < ROUNDS; round++) {
        /* As under memory pressure, the kernel frees every page that was left clean. */
        madvise(pages, PAGES * PAGE, MADV_PAGEOUT);
        for (long page = 0; page < PAGES; page++) wrong += pages[page][0] != ~page;
    }
    is_done = 1, pthread_join(thread, 0);
    return printf("%ld wrong pages\n", wrong) < 0;
}
