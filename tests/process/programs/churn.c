/* Changes, drops and checks pages of all kinds, in two threads and in forked children: MIB STEPS SEED [random].
 *
 * A page's content follows from its number and its version, so every word can be checked. Pages compress ten times, three
 * times, twice, or with `random` not at all. Prints the number of wrong words. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PAGE = 4096, WORDS = PAGE / 8, THREADS = 2, RUN = 200, PIPED = 8 };

/* One thread's pages. Version 0 is zeros. */
struct half { uint64_t *words, state, wrong; uint32_t *versions; };
static size_t pages, steps;
static int kinds = 3;

static uint64_t next(uint64_t word) { return (word ^ word >> 29) * 6364136223846793005u + 1442695040888963407u; }
static uint64_t below(struct half *half, uint64_t end) { return ((half->state = next(half->state)) >> 24) % end; }

/* Writes a version of a page, or counts the words that differ from it. */
static uint64_t visit(uint64_t *words, size_t page, uint32_t version, int writes)
{
    static const int RANDOM_WORDS[] = {40, 100, 200, WORDS};
    uint64_t word = next(page << 32 | version), wrong = 0;
    int random = version ? RANDOM_WORDS[(page / 16 + version / 4) % kinds] : 0;
    for (int at = 0; at < WORDS; at++, word = next(word)) {
        uint64_t right = at < random ? word : version;
        if (writes) words[at] = right; else wrong += words[at] != right;
    }
    return wrong;
}

static uint64_t check(struct half *half, size_t first, size_t count)
{
    uint64_t wrong = 0;
    for (size_t page = first; page < first + count; page++) wrong += visit(half->words + page * WORDS, page, half->versions[page], 0);
    return wrong;
}

static void change(struct half *half, size_t first, size_t count)
{
    half->wrong += check(half, first, count);
    for (size_t page = first; page < first + count; page++) visit(half->words + page * WORDS, page, ++half->versions[page], 1);
}

static void drop(struct half *half, size_t first, size_t count)
{
    if (madvise(half->words + first * WORDS, count * PAGE, MADV_DONTNEED)) exit(2);
    for (size_t page = first; page < first + count; page++) half->versions[page] = 0;
}

/* Hands pages to a pipe without a copy, lets them leave, and only then reads the pipe. */
static void splice_and_walk(struct half *half, size_t first)
{
    int ends[2];
    uint64_t words[WORDS];
    struct iovec part = {half->words + first * WORDS, PIPED * PAGE};
    if (pipe(ends) || vmsplice(ends[1], &part, 1, 0) != PIPED * PAGE) exit(2);
    half->wrong += check(half, 0, pages);
    for (size_t page = first; page < first + PIPED; page++) {
        if (read(ends[0], words, PAGE) != PAGE) exit(2);
        half->wrong += visit(words, page, half->versions[page], 0);
    }
    close(ends[0]), close(ends[1]);
}

static uint64_t has_failed(pid_t child)
{
    int status;
    return child < 0 || (child > 0 && (waitpid(child, &status, 0) != child || status != 0));
}

/* The child checks its pages while its parent changes them. So does a grandchild, after the child has dropped some. */
static pid_t check_in_child(struct half *half)
{
    pid_t child = fork();
    if (child != 0) return child;
    drop(half, below(half, pages - RUN), RUN);
    pid_t grandchild = fork();
    uint64_t wrong = check(half, 0, pages);
    _exit(wrong + has_failed(grandchild) != 0);
}

static void *work(void *given)
{
    struct half *half = given;
    pid_t child = 0;
    change(half, 0, pages);
    for (size_t step = 0; step < steps; step++) {
        size_t first = below(half, pages - RUN), count = 1 + below(half, RUN), kind = below(half, 200);
        if (kind < 70) change(half, first, count);
        else if (kind < 120) half->wrong += check(half, first, count);
        else if (kind < 150) while (count--) change(half, below(half, pages), 1);
        else if (kind < 180) while (count--) half->wrong += check(half, below(half, pages), 1);
        else if (kind < 196) drop(half, first, count);
        else if (kind < 198) splice_and_walk(half, first);
        else half->wrong += has_failed(child), child = check_in_child(half);
    }
    half->wrong += check(half, 0, pages) + has_failed(child);
    return NULL;
}

int main(int count, char **given)
{
    struct half halves[THREADS];
    pthread_t threads[THREADS];
    uint64_t wrong = 0;
    if (count < 4) return 2;
    pages = (strtoul(given[1], NULL, 10) << 20) / PAGE / THREADS, steps = strtoul(given[2], NULL, 10), kinds += count > 4;
    for (int each = 0; each < THREADS; each++) {
        void *words = mmap(NULL, pages * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        halves[each] = (struct half){words, strtoul(given[3], NULL, 10) * THREADS + each, 0, calloc(pages, sizeof(uint32_t))};
        if (words == MAP_FAILED || pthread_create(&threads[each], NULL, work, &halves[each])) return 2;
    }
    for (int each = 0; each < THREADS; each++) pthread_join(threads[each], NULL), wrong += halves[each].wrong;
    printf("%llu wrong words\n", (unsigned long long)wrong);
    return wrong != 0;
}
