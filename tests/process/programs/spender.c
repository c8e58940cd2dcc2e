/* spender HABIT MIB: uses so much memory in one way, checks every word, and prints the most anonymous memory, in MiB, that a
   process of it had for itself. No page compresses. */
#define _GNU_SOURCE
#include <pthread.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

enum { MIB = 1 << 20, WORDS = MIB / 8 };
static long *peak_kib, mibs;
static uint64_t *data;

static void fail(const char *what) {
    perror(what);
    _exit(1);
}

/* A page that several processes share counts in parts. */
static void sample(void) {
    char line[128];
    long kib;
    FILE *file = fopen("/proc/self/smaps_rollup", "r");
    while (fgets(line, sizeof line, file))
        if (sscanf(line, "Pss_Anon: %ld", &kib) == 1 && kib > *peak_kib) *peak_kib = kib;
    fclose(file);
}

static uint64_t word(uint64_t index, uint64_t version) {
    uint64_t mixed = (index + (version << 40) + 1) * 0x9E3779B97F4A7C15;
    return (mixed ^ mixed >> 31) * 0xBF58476D1CE4E5B9;
}

static void fill(uint64_t version) {
    for (long index = 0; index < mibs * WORDS; index++) {
        data[index] = word(index, version);
        if (index % WORDS == 0) sample();
    }
}

static void check(uint64_t version) {
    for (long index = 0; index < mibs * WORDS; index++) {
        if (data[index] != word(index, version)) fail("a wrong word");
        if (index % WORDS == 0) sample();
    }
}

static void in_child(void (*body)(void)) {
    int status;
    pid_t child = fork();
    if (child == 0) body(), _exit(0);
    if (child < 0 || waitpid(child, &status, 0) < 0 || status != 0) fail("a child");
}

static void read_first(void) { check(0), check(0); }
static void read_second(void) { check(1); }
static void rewrite(void) { fill(1), check(1), in_child(read_second), check(1); }
/* Rewrites everything until the file named by UNTIL exists. */
static void churn(void) {
    uint64_t version = 1;
    fill(version), puts("churning"), fflush(stdout);
    while (access(getenv("UNTIL"), F_OK)) check(version), fill(++version);
    check(version), fill(0);
}
/* The child has a hole where the parent has the last pages of the data, and maps other memory there. */
enum { HOLE = 4 * MIB };
static char *hole(void) { return (char *)((uintptr_t)(data + mibs * WORDS) & -4096) - HOLE; }
static void use_hole(void) {
    int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE;
    if (syscall(SYS_mmap, hole(), HOLE, PROT_READ | PROT_WRITE, flags, -1, 0) < 0) fail("mmap");
    memset(hole(), 7, HOLE);
    mibs -= 5;
    check(0), check(0);
    mibs += 5;
    if (memchr(hole(), 0, HOLE)) fail("a lost page");
}
/* The kernel's high-water mark, for peaks that a sample would miss. */
static void note_high_water(void) {
    struct rusage usage;
    getrusage(RUSAGE_SELF, &usage);
    *peak_kib = usage.ru_maxrss;
}
static void populate(long piece_mibs) {
    enum { POPULATE_WRITE = 23 };
    for (long done = 0; done < mibs; done += piece_mibs)
        if (madvise((char *)((uintptr_t)data & -4096) + done * MIB, piece_mibs * MIB, POPULATE_WRITE)) fail("madvise");
    note_high_water();
}
static void use_huge_pages(void) { madvise((void *)((uintptr_t)data & -4096), mibs * MIB, MADV_HUGEPAGE); }

enum { THREADS = 64 };
static pthread_barrier_t start;
static void *touch_part(void *index) {
    long bytes = mibs * MIB / THREADS;
    pthread_barrier_wait(&start);
    memset((char *)data + (long)index * bytes, 1, bytes);
    return NULL;
}
/* Many threads fill the data at once, with huge pages if the kernel has them. They wait while `before` runs. */
static void burst(void (*before)(void)) {
    pthread_t threads[THREADS];
    use_huge_pages();
    pthread_barrier_init(&start, NULL, THREADS + 1);
    for (long index = 0; index < THREADS; index++)
        if (pthread_create(threads + index, NULL, touch_part, (void *)index)) fail("a thread");
    if (before) before();
    pthread_barrier_wait(&start);
    for (long index = 0; index < THREADS; index++) pthread_join(threads[index], NULL);
    note_high_water();
}
/* Forks with an eighth of the data, which the child verifies. */
static void fork_early(void) {
    long all = mibs;
    mibs /= 8, fill(1), in_child(read_second), mibs = all;
}
/* Forks with 40 MiB of other memory, which stays unmodified and must be evicted later. */
enum { COLD = 40 * MIB };
static void nothing(void) {}
static char *fork_first(void) {
    char *cold = memset(mmap(NULL, COLD, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0), 7, COLD);
    in_child(nothing);
    return cold;
}
static void check_evicted(char *cold) {
    static unsigned char is_resident[COLD / 4096];
    long count = 0;
    if (mincore(cold, COLD, is_resident)) fail("mincore");
    for (long page = 0; page < COLD / 4096; page++) count += is_resident[page] & 1;
    if (count > COLD / 4096 / 2) fail("cold pages are resident");
    if (memchr(cold, 0, COLD)) fail("a lost page");
}
/* One thread rewrites the data, and another frees rewritten pages while they are being evicted. They must read as zeros. */
enum { PAGE_WORDS = 512 };
static _Atomic long rewritten;
static uint64_t *page_at(long page) { return (uint64_t *)((uintptr_t)(data + (page + 1) * PAGE_WORDS) & -4096); }
static void *free_pages(void *is_freed) {
    for (long round = 0, pages; (pages = rewritten) >= 0; round++) {
        if (pages == 0) continue;
        long page = word(round, 0) % pages;
        madvise(page_at(page), 4096, MADV_DONTNEED), ((char *)is_freed)[page] = 1;
        usleep(100);
    }
    return NULL;
}
static void rewrite_and_free(void) {
    long pages = mibs * MIB / 4096 - 1;
    char *is_freed = mmap(NULL, pages, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pthread_t thread;
    pthread_create(&thread, NULL, free_pages, is_freed);
    for (long page = 0; page < pages; rewritten = ++page) *page_at(page) = 1;
    rewritten = -1, pthread_join(thread, NULL);
    for (long page = 0; page < pages; page++)
        if (*page_at(page) != !is_freed[page]) fail("a freed page");
}
/* Four children write to the resident pages of the data at once, and then wait until the file named by UNTIL exists. */
static void copy_in_children(void) {
    int start[2];
    char none;
    if (pipe(start)) fail("pipe");
    for (int child = 0; child < 4; child++) {
        if (fork() != 0) continue;
        /* One after the other, their copies could be evicted in time. */
        if (close(start[1]) || read(start[0], &none, 1) != 0) fail("the start");
        /* A fault would hold the child back until there is room. */
        for (long index = mibs * WORDS - 1; index >= 0; index -= PAGE_WORDS) {
            unsigned char is_resident;
            if (mincore((void *)((uintptr_t)&data[index] & -4096), 4096, &is_resident)) fail("mincore");
            if (is_resident & 1) data[index]++;
        }
        while (access(getenv("UNTIL"), F_OK)) usleep(10000);
        _exit(0);
    }
    close(start[1]);
    while (wait(NULL) > 0) continue;
}
static void enter_namespace(void) {
    if (unshare(CLONE_NEWUSER)) fail("unshare");
}

/* In the child, this thread is the last one of the program, so its return ends the process. */
static void *fork_and_return(void *unused) {
    int status;
    pid_t child = fork();
    if (child != 0 && (waitpid(child, &status, 0) < 0 || status != 0)) fail("a child of a thread");
    return unused;
}

int main(int count, char **arguments) {
    if (count != 3) return 2;
    const char *habit = arguments[1];
    pthread_t thread;
    pid_t parent = getpid();
    mibs = atol(arguments[2]);
    peak_kib = mmap(NULL, sizeof *peak_kib, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    char *cold = strcmp(habit, "forks-first") ? NULL : fork_first();
    int populated = MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE;
    data = strcmp(habit, "populates") ? malloc(mibs * MIB) : mmap(NULL, mibs * MIB, PROT_READ | PROT_WRITE, populated, -1, 0);
    for (int round = 0; !strcmp(habit, "reuse") && round < 3; round++) {
        fill(round + 2);
        madvise(data, mibs * MIB, MADV_DONTNEED);
    }
    if (!strcmp(habit, "populates-later")) populate(mibs);
    if (!strcmp(habit, "populates-huge-pages")) use_huge_pages(), populate(mibs);
    if (!strcmp(habit, "populates-in-pieces")) use_huge_pages(), populate(1);
    if (!strcmp(habit, "bursts")) burst(NULL);
    if (!strcmp(habit, "forks-before-burst")) burst(fork_early);
    fill(0);
    if (!strcmp(habit, "child-churns")) in_child(churn);
    if (!strcmp(habit, "child-reads")) in_child(read_first);
    if (!strcmp(habit, "child-writes")) in_child(rewrite);
    if (!strcmp(habit, "child-frees")) in_child(rewrite_and_free);
    if (!strcmp(habit, "children-copy")) copy_in_children();
    if (!strcmp(habit, "child-has-hole")) madvise(hole(), HOLE, MADV_DONTFORK), in_child(use_hole);
    if (!strcmp(habit, "parent-exits") && fork() != 0) return 0;
    if (!strcmp(habit, "parent-exits")) while (getppid() == parent) usleep(1000);
    if (!strcmp(habit, "child-unshares")) in_child(enter_namespace);
    if (!strcmp(habit, "thread-forks")) pthread_create(&thread, NULL, fork_and_return, NULL), pthread_join(thread, NULL);
    check(0);
    if (cold) check_evicted(cold);
    if (getenv("LINGER_S")) sleep(atoi(getenv("LINGER_S")));
    printf("%ld\n", *peak_kib >> 10);
}
