/* reallocations grow|habits: exits with 0 if large blocks keep their content as they change their size. */
#define _GNU_SOURCE
#include <assert.h>
#include <errno.h>
#include <malloc.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

enum { MIB = 1 << 20, PAGE = 4096 };

static uint64_t word(size_t index) {
    uint64_t mixed = (index + 1) * 0x9e3779b97f4a7c15;
    return (mixed ^ mixed >> 31) * 0xd6e8feb86659fd93;
}

static void fill(volatile uint64_t *at, size_t from, size_t to) {
    for (size_t index = from / 8; index < to / 8; index++) at[index] = word(index);
}

static void check(volatile uint64_t *at, size_t size) {
    for (size_t index = 0; index < size / 8; index++) assert(at[index] == word(index));
}

static void *resize(void *at, size_t from, size_t to) {
    at = realloc(at, to);
    assert(at && malloc_usable_size(at) >= to);
    fill(at, from, to);
    return at;
}

/* Appends 96 MiB as a vector does, and reads nothing. */
static void grow(void) {
    void *at = NULL;
    for (size_t size = 0, next = 65536; size < 96 * MIB; size = next, next += next / 64 * 8) at = resize(at, size, next);
}

static void habits(void) {
    size_t sizes[] = {100, 3 * MIB, 5 * MIB, 5 * MIB + 8, 70 * MIB, 69 * MIB, 6 * MIB, 2 * MIB, 40 * MIB}, size = 0;
    void *at = NULL;
    for (size_t step = 0; step < sizeof sizes / sizeof *sizes; size = sizes[step++]) {
        at = resize(at, size, sizes[step]);
        check(at, sizes[step]);
    }
    volatile size_t too_much = SIZE_MAX - PAGE;
    assert(!realloc(at, too_much) && errno == ENOMEM && !malloc(too_much) && !calloc(too_much, 2));

    struct rlimit before, tight;
    size_t mapped_pages;
    FILE *sizes_now = fopen("/proc/self/statm", "r");
    void *large = malloc(900 * MIB);
    assert(large && fscanf(sizes_now, "%zu", &mapped_pages) == 1 && getrlimit(RLIMIT_AS, &before) == 0);
    tight = (struct rlimit){mapped_pages * PAGE + 80 * MIB, before.rlim_max};
    assert(setrlimit(RLIMIT_AS, &tight) == 0 && (large = realloc(large, 901 * MIB)) && setrlimit(RLIMIT_AS, &before) == 0);
    void *huge = malloc(8ul << 40), *grown = realloc(large, 8ul << 40);
    assert(!huge == !grown);
    free(huge), free(grown ? grown : large);

    int status;
    if (fork() == 0) check(resize(at, size, 60 * MIB), 60 * MIB), _exit(0);
    assert(wait(&status) > 0 && status == 0);

    /* The kernel moves no mapping that this has split. */
    assert(mprotect((void *)(((uintptr_t)at + MIB) / PAGE * PAGE), PAGE, PROT_READ) == 0);
    at = resize(at, size, 64 * MIB);
    check(at, 64 * MIB);
    assert(!realloc(at, 0));

    volatile char *zeros = calloc(48, MIB);
    for (size_t index = 0; index < 48 * MIB; index += 61) assert(zeros[index] == 0);
    free((void *)zeros);
}

int main(int count, char **arguments) {
    assert(count == 2);
    strcmp(arguments[1], "grow") == 0 ? grow() : habits();
}
