/* A child makes the job exceed its limit. The parent's eviction thread then registers many mappings, while a thread makes system calls. */
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PAGE = 4096, MAPPINGS = 4000, CHILD_BYTES = 64 << 20 };

static int ends[2];
static atomic_int is_done;

static void grow(void) {
    char byte;
    if (read(ends[0], &byte, 1) != 1) _exit(1);
    memset(mmap(0, CHILD_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), 1, CHILD_BYTES);
    _exit(0);
}

static void *make_calls(void *unused) {
    if (write(ends[1], "", 1) != 1) _exit(1);
    while (!is_done) getppid();
    return unused;
}

int main(void) {
    if (pipe(ends) != 0) return 1;
    if (fork() == 0) grow();
    char *pages = mmap(0, 2 * MAPPINGS * PAGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    for (int at = 0; at < MAPPINGS; at++) {
        if (mprotect(pages + 2 * at * PAGE, PAGE, PROT_READ | PROT_WRITE) != 0) return 1;
        pages[2 * at * PAGE] = 1;
    }
    int status, sum = 0;
    pthread_t thread;
    pthread_create(&thread, 0, make_calls, 0);
    wait(&status);
    is_done = 1;
    pthread_join(thread, 0);
    for (int at = 0; at < MAPPINGS; at++) sum += pages[2 * at * PAGE];
    printf("%d\n", sum);
    return status != 0;
}
