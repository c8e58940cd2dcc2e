/* Makes the pager start in a program under `weft run`, however little memory its task needs.
 *
 * Before main, it takes 20 MiB from the program's allocator, more than half of it incompressible. If the pager is running
 * then, it creates the file that PAGED_MARK names. At exit it reads all of it again, which evicts the program's own pages. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

typedef int (*Main)(int, char **, char **);
typedef int (*Start)(Main, int, char **, void (*)(void), void (*)(void), void (*)(void), void *);

enum { BLOCKS = 320, WORDS = 8192, PAGE = 4096, WAIT_MS = 10000 };
static uint64_t *blocks[BLOCKS];
static pid_t owner;

static uint64_t content(uint64_t block, uint64_t word) {
    uint64_t mixed = (block * WORDS + word) * 0x9e3779b97f4a7c15u;
    return block % 4 ? (mixed ^ mixed >> 29) * 0xbf58476d1ce4e5b9u : block + 1;
}

static int is_any_evicted(void) {
    for (int block = 0; block < BLOCKS; block++) {
        unsigned char is_resident = 1;
        mincore((void *)((uintptr_t)&blocks[block][WORDS / 2] / PAGE * PAGE), PAGE, &is_resident);
        if (!(is_resident & 1)) return 1;
    }
    return 0;
}

__attribute__((destructor)) static void check(void) {
    for (int block = 0; block < BLOCKS && getpid() == owner; block++)
        for (int word = 0; word < WORDS; word += 256)
            if (blocks[block][word] != content(block, word)) abort();
}

int __libc_start_main(Main main, int count, char **words, void (*init)(void), void (*fini)(void), void (*loader)(void),
                      void *stack) {
    const char *mark = getenv("PAGED_MARK");
    if (getenv("WEFT_RUN") && mark) {
        for (int block = 0; block < BLOCKS; block++) {
            blocks[block] = malloc(WORDS * sizeof(uint64_t));
            for (int word = 0; word < WORDS; word++) blocks[block][word] = content(block, word);
        }
        owner = getpid();
        for (int waited = 0; waited < WAIT_MS && !is_any_evicted(); waited += 10) usleep(10000);
        if (is_any_evicted()) close(open(mark, O_CREAT | O_WRONLY, 0666));
    }
    return ((Start)dlsym(RTLD_NEXT, "__libc_start_main"))(main, count, words, init, fini, loader, stack);
}
