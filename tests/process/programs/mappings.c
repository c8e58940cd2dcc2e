/* mappings KIND: gets 64 MiB in one way, fills it, and verifies it, also in a forked child. Prints its peak in MiB. */
#define _GNU_SOURCE
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(what) ((what) ? (void)0 : (dprintf(1, "failed: %s\n", #what), _exit(1)))
#define IS(name) (strcmp(kind, name) == 0)
enum { PIECE = 32 << 10, PIECES = 2048, BYTES = PIECE * PIECES, THREADS = 4 };
enum { BOTH = PROT_READ | PROT_WRITE, PLAIN = MAP_PRIVATE | MAP_ANONYMOUS };

static const char *kind;
static char *pieces[PIECES], array[BYTES];

static uint64_t word(long piece, long at) {
    uint64_t mixed = (piece * PIECE + at + 1) * 0x9E3779B97F4A7C15;
    return (mixed ^ mixed >> 31) * 0xBF58476D1CE4E5B9;
}

static void fill(long piece, int is_zero) {
    uint64_t *words = (uint64_t *)pieces[piece];
    for (long at = 0; at < PIECE / 8; at++) CHECK(!is_zero || words[at] == 0), words[at] = word(piece, at);
}

static void verify(long piece) {
    for (long at = 0; at < PIECE / 8; at++) CHECK(((uint64_t *)pieces[piece])[at] == word(piece, at));
}

static char *map(void *at, long bytes, int protection, int flags) {
    char *mapped = mmap(at, bytes, protection, PLAIN | flags, -1, 0);
    return CHECK(mapped != MAP_FAILED), mapped;
}

static char *take(long piece) {
    static char *whole;
    if (IS("static")) return array + piece * PIECE;
    if (IS("sbrk")) return sbrk(PIECE);
    if (IS("grown")) {
        whole = piece ? mremap(whole, piece * PIECE, (piece + 1) * PIECE, MREMAP_MAYMOVE) : map(NULL, PIECE, BOTH, 0);
        for (long earlier = 0; earlier < piece; earlier++) pieces[earlier] = whole + earlier * PIECE;
        return whole + piece * PIECE;
    }
    /* HotSpot and Go commit a reservation with MAP_FIXED, and V8 with mprotect. */
    if (!whole) whole = map((void *)0xc000000000, 32L << 30, PROT_NONE, MAP_NORESERVE);
    if (IS("committed")) return map(whole + piece * PIECE, PIECE, BOTH, MAP_FIXED);
    if (IS("protected")) return CHECK(mprotect(whole + piece * PIECE, PIECE, BOTH) == 0), whole + piece * PIECE;
    return map(NULL, PIECE, BOTH, 0);
}

/* Moves, drops and replaces pieces while they are evicted and fetched. Raw calls do not wait for the eviction thread. */
static void *race(void *first) {
    unsigned seed = (long)first;
    for (int round = 0, is_raw = IS("raw-races"); round < 3000; round++) {
        long piece = rand_r(&seed) % (PIECES / THREADS) * THREADS + (long)first;
        int action = rand_r(&seed) % 5, flags = MREMAP_MAYMOVE | MREMAP_FIXED, advice = action ? MADV_FREE : MADV_DONTNEED;
        char *old = pieces[piece];
        if (action < 2) {
            CHECK((is_raw ? syscall(SYS_madvise, old, PIECE, advice) : madvise(old, PIECE, advice)) == 0);
            fill(piece, advice == MADV_DONTNEED);
        } else if (action == 2) {
            CHECK((is_raw ? syscall(SYS_munmap, old, PIECE) : munmap(old, PIECE)) == 0);
            pieces[piece] = map(NULL, PIECE, BOTH, 0), fill(piece, 1);
        } else if (action == 3) {
            char *new = pieces[piece] = map(NULL, PIECE, BOTH, 0);
            CHECK((is_raw ? (char *)syscall(SYS_mremap, old, PIECE, PIECE, flags, new) : mremap(old, PIECE, PIECE, flags, new)) == new);
        } else {
            verify(piece);
        }
    }
    return NULL;
}

int main(int count, char **words) {
    CHECK(count == 2);
    kind = words[1];
    pthread_t threads[THREADS];
    for (long piece = 0; piece < PIECES; piece++) pieces[piece] = take(piece), fill(piece, 1);
    for (long index = 0; index < THREADS && strstr(kind, "races"); index++) CHECK(!pthread_create(threads + index, NULL, race, (void *)index));
    for (long index = 0; index < THREADS && strstr(kind, "races"); index++) pthread_join(threads[index], NULL);
    int status, child = fork();
    if (child && IS("stopped-child")) kill(child, SIGSTOP);
    for (long piece = 0; piece < PIECES; piece++) verify(piece);
    if (child == 0) _exit(0);
    CHECK(kill(child, SIGCONT) == 0 && wait(&status) == child && status == 0);
    char line[128];
    for (FILE *file = fopen("/proc/self/status", "r"); fgets(line, sizeof line, file);)
        if (sscanf(line, "VmHWM: %d", &status) == 1) printf("%d\n", status >> 10);
}
