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
static void populate(void) {
    enum { POPULATE_WRITE = 23 };
    if (madvise((void *)((uintptr_t)data & -4096), mibs * MIB, POPULATE_WRITE)) fail("madvise");
    /* The kernel's high-water mark: a sample would come too late. */
    struct rusage usage;
    getrusage(RUSAGE_SELF, &usage);
    *peak_kib = usage.ru_maxrss;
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
    int populated = MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE;
    data = strcmp(habit, "populates") ? malloc(mibs * MIB) : mmap(NULL, mibs * MIB, PROT_READ | PROT_WRITE, populated, -1, 0);
    for (int round = 0; !strcmp(habit, "reuse") && round < 3; round++) {
        fill(round + 2);
        madvise(data, mibs * MIB, MADV_DONTNEED);
    }
    if (!strcmp(habit, "populates-later")) populate();
    fill(0);
    if (!strcmp(habit, "child-churns")) in_child(churn);
    if (!strcmp(habit, "child-reads")) in_child(read_first);
    if (!strcmp(habit, "child-writes")) in_child(rewrite);
    if (!strcmp(habit, "child-has-hole")) madvise(hole(), HOLE, MADV_DONTFORK), in_child(use_hole);
    if (!strcmp(habit, "parent-exits") && fork() != 0) return 0;
    if (!strcmp(habit, "parent-exits")) while (getppid() == parent) usleep(1000);
    if (!strcmp(habit, "child-unshares")) in_child(enter_namespace);
    if (!strcmp(habit, "thread-forks")) pthread_create(&thread, NULL, fork_and_return, NULL), pthread_join(thread, NULL);
    check(0);
    if (getenv("LINGER_S")) sleep(atoi(getenv("LINGER_S")));
    printf("%ld\n", *peak_kib >> 10);
}
