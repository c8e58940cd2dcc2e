/* address_space [CASE]: changes evicted memory in a way that has broken other pagers, emulators or preloaded libraries.
 *
 * It prints "right", or the check that has failed. Without an argument, it lists the cases. */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/userfaultfd.h>
#include <pthread.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(what) ((what) ? (void)0 : (dprintf(1, "failed in line %d: %s (%m)\n", __LINE__, #what), _exit(1)))
#define COUNT(array) (sizeof array / sizeof *array)
enum { PAGE = 4096, SIZE = 1 << 20, HALF = SIZE / 2, BALLAST = 32 << 20, ZEROS = 0 };
enum { BOTH = PROT_READ | PROT_WRITE, PLAIN = MAP_PRIVATE | MAP_ANONYMOUS };

static char *ballast;

static uint64_t word(long seed, long at) {
    uint64_t mixed = (seed << 32 | at) * 0x9E3779B97F4A7C15;
    return seed == ZEROS ? 0 : (mixed ^ mixed >> 31) * 0xBF58476D1CE4E5B9;
}

static char *fill(char *start, long bytes, long seed) {
    for (long at = 0; at < bytes / 8; at++) ((volatile uint64_t *)start)[at] = word(seed, at);
    return start;
}

static int holds(char *start, long bytes, long seed) {
    long wrong = 0;
    for (long at = 0; at < bytes / 8; at++) wrong += ((volatile uint64_t *)start)[at] != word(seed, at);
    return wrong == 0;
}

static char *map(void *at, long bytes, int protection, int flags) {
    char *mapped = mmap(at, bytes, protection, PLAIN | flags, -1, 0);
    return CHECK(mapped != MAP_FAILED), mapped;
}

/* Scattered reads make the pager evict its oldest pages. */
static void read_ballast(unsigned seed) {
    for (long at = 0; at < BALLAST; at += PAGE) (void)((volatile char *)ballast)[at];
    for (int left = seed ? 1000 : 0; left > 0; left--) (void)((volatile char *)ballast)[rand_r(&seed) % BALLAST];
}

static char *evict(char *start, long bytes) {
    unsigned char resident[SIZE / PAGE];
    for (int round = 0; getenv("WEFT_RUN"); round++) {
        int count = 0;
        CHECK(round < 1000 && mincore(start, bytes, resident) == 0);
        for (long page = 0; page < bytes / PAGE; page++) count += resident[page] & 1;
        if (count == 0) break;
        read_ballast(round);
    }
    return start;
}

static char *evicted(long seed) { return evict(fill(map(NULL, SIZE, BOTH, 0), SIZE, seed), SIZE); }

static void await_success(pid_t child) {
    int status;
    CHECK(waitpid(child, &status, 0) == child && status == 0);
}

/* microsoft/mystikos 632 */
static void move_inaccessible(void) {
    char *old = map(NULL, SIZE, PROT_NONE, 0), *new = map(NULL, SIZE, PROT_NONE, 0);
    CHECK(mprotect(old, SIZE, BOTH) == 0);
    CHECK(mprotect(evict(fill(old, HALF, 1), HALF), SIZE, PROT_NONE) == 0);
    CHECK(mremap(old, SIZE, SIZE, MREMAP_MAYMOVE | MREMAP_FIXED, new) == new && mprotect(new, SIZE, BOTH) == 0);
    CHECK(holds(new, HALF, 1) && holds(new + HALF, HALF, ZEROS));
}

/* phoenix-rtos/phoenix-rtos-kernel 608 */
static void fork_read_only(void) {
    char *data = evicted(1);
    CHECK(holds(data, HALF, 1) && mprotect(data, SIZE, PROT_READ) == 0);
    pid_t child = fork();
    CHECK(mprotect(data, SIZE, BOTH) == 0);
    if (child == 0) CHECK(holds(data, SIZE, 1) && holds(evict(fill(data, SIZE, 2), SIZE), SIZE, 2)), _exit(0);
    await_success(child);
    CHECK(holds(data, SIZE, 1));
}

/* nanovms/nanos 985 */
static void move_untouched_over_evicted(void) {
    char *target = map(NULL, 3 * SIZE, BOTH, 0) + SIZE, *source = map(NULL, SIZE, BOTH, 0);
    for (int part = -1; part <= 1; part++) evict(fill(target + part * SIZE, SIZE, 2 + part), SIZE);
    evict(fill(source + HALF, HALF, 4), HALF);
    CHECK(mremap(source, SIZE, SIZE, MREMAP_MAYMOVE | MREMAP_FIXED, target) == target);
    CHECK(holds(target - SIZE, SIZE, 1) && holds(target, HALF, ZEROS) && holds(target + HALF, HALF, 4) && holds(target + SIZE, SIZE, 3));
}

/* asterinas/asterinas 3541 */
static void move_without_unmapping(void) {
    char *old = evicted(1), *new = mremap(old, SIZE, SIZE, MREMAP_MAYMOVE | MREMAP_DONTUNMAP, NULL);
    CHECK(new != MAP_FAILED && holds(old, SIZE, ZEROS));
    CHECK(holds(evict(fill(old, SIZE, 2), SIZE), SIZE, 2) && holds(new, SIZE, 1));
}

/* google/gvisor 14008 */
static void map_without_replacing(void) {
    char *data = evicted(1);
    for (int also = 0; also <= MAP_FIXED; also += MAP_FIXED)
        CHECK(mmap(data + HALF, SIZE, PROT_NONE, PLAIN | MAP_FIXED_NOREPLACE | also, -1, 0) == MAP_FAILED && errno == EEXIST);
    CHECK(munmap(data + HALF, HALF) == 0 && map(data + HALF, HALF, BOTH, MAP_FIXED_NOREPLACE) == data + HALF);
    CHECK(holds(data, HALF, 1) && holds(data + HALF, HALF, ZEROS));
    evict(data, HALF);
}

/* sysprog21/elfuse 389 */
static void grow_towards_neighbour(void) {
    char *first = map(NULL, 2 * SIZE, PROT_NONE, 0), *second = first + SIZE;
    evict(fill(map(first, SIZE, BOTH, MAP_FIXED), SIZE, 1), SIZE), evict(fill(map(second, SIZE, BOTH, MAP_FIXED), SIZE, 2), SIZE);
    CHECK(mremap(first, SIZE, 2 * SIZE, 0) == MAP_FAILED && errno == ENOMEM);
    char *grown = mremap(first, SIZE, 2 * SIZE, MREMAP_MAYMOVE);
    CHECK(grown != MAP_FAILED && holds(grown, SIZE, 1) && holds(grown + SIZE, SIZE, ZEROS) && holds(second, SIZE, 2));
}

/* firecracker-microvm/firecracker 5021 */
static void replace_with_raw_call(void) {
    char *data = evicted(1);
    CHECK(syscall(SYS_mmap, data + HALF, HALF, BOTH, PLAIN | MAP_FIXED, -1, 0) == (long)data + HALF);
    CHECK(holds(data + HALF, HALF, ZEROS));
    fill(data + HALF, HALF, 2), read_ballast(1);
    pid_t child = fork();
    CHECK(holds(data, HALF, 1) && holds(data + HALF, HALF, 2));
    child ? await_success(child) : _exit(0);
}

/* checkpoint-restore/criu 238 */
static void split_by_advice(void) {
    int advice[] = {MADV_RANDOM, MADV_SEQUENTIAL, MADV_DONTDUMP, MADV_MERGEABLE, MADV_HUGEPAGE, MADV_NOHUGEPAGE, MADV_WILLNEED, MADV_PAGEOUT};
    char *data = evicted(1);
    /* A kernel may lack some of them. */
    for (long part = 0; part < SIZE / (3 * PAGE); part++) (void)madvise(data + part * 3 * PAGE, 2 * PAGE, advice[part % COUNT(advice)]);
    CHECK(mlock(data + HALF, PAGE) == 0 && holds(data, SIZE, 1) && munlock(data + HALF, PAGE) == 0);
    CHECK(holds(evict(data, HALF), SIZE, 1));
}

/* ofiwg/libfabric 7696. A range has only one userfaultfd, so the registration may fail. */
static void register_own_userfaultfd(void) {
    char *data = evicted(1);
    int file = syscall(SYS_userfaultfd, UFFD_USER_MODE_ONLY);
    struct uffdio_register wanted = {.range = {(long)data, SIZE}, .mode = UFFDIO_REGISTER_MODE_MISSING};
    if (file >= 0 && ioctl(file, UFFDIO_API, &(struct uffdio_api){.api = UFFD_API}) == 0)
        CHECK(ioctl(file, UFFDIO_REGISTER, &wanted) == 0 || errno == EBUSY);
    CHECK(holds(data, SIZE, 1));
}

/* NixOS/nixpkgs 19047. The kernel answers EINVAL if the process has another thread. */
static void enter_user_namespace(void) {
    char *data = evicted(1);
    CHECK(unshare(CLONE_NEWUSER) == 0 || errno != EINVAL);
    CHECK(holds(data, SIZE, 1) && holds(evict(data, SIZE), SIZE, 1));
}

static void *finish(void *data) {
    CHECK(holds(evict(data, SIZE), SIZE, 1));
    return NULL;
}

/* apache/nuttx 9632 */
static void exit_main_thread(void) {
    pid_t child = fork();
    if (child == 0) CHECK(pthread_create(&(pthread_t){0}, NULL, finish, evicted(1)) == 0), pthread_exit(NULL);
    await_success(child);
}

static void *map_forever(void *unused) {
    for (;;) fill(map(NULL, SIZE, BOTH, 0), PAGE, 1);
    return NULL;
}

static void *fork_forever(void *data) {
    while (fork() != 0) continue;
    CHECK(holds(data, 8 * PAGE, 1)), _exit(0);
}

/* linux-test-project/ltp 566: a process exits while its threads map and fork. */
static void exit_during_fork(void) {
    char *data = evicted(1);
    int ends[2];
    CHECK(pipe(ends) == 0);
    for (int round = 0; round < 20; round++) {
        pid_t child = fork();
        if (child == 0) {
            CHECK(!pthread_create(&(pthread_t){0}, NULL, map_forever, NULL) && !pthread_create(&(pthread_t){0}, NULL, fork_forever, data));
            usleep(500 * round), _exit(0);
        }
        await_success(child);
    }
    /* The pipe ends with the last orphan. */
    CHECK(close(ends[1]) == 0 && read(ends[0], &(char){0}, 1) == 0);
}

/* The threads of Weft's library have no access to memory with a protection key. */
static void protect_with_key(void) {
    char *data = evicted(1);
    int key = pkey_alloc(0, 0);
    CHECK(pkey_mprotect(data, SIZE, BOTH, key) == 0 && holds(data, SIZE, 1));
    fill(data, SIZE, 2), read_ballast(0), read_ballast(1), read_ballast(2);
    CHECK(holds(data, SIZE, 2));
}

#define CASE(name) {#name, name}
static const struct { const char *name; void (*run)(void); } cases[] = {
    CASE(move_inaccessible), CASE(fork_read_only), CASE(move_untouched_over_evicted), CASE(move_without_unmapping),
    CASE(map_without_replacing), CASE(grow_towards_neighbour), CASE(replace_with_raw_call), CASE(split_by_advice),
    CASE(register_own_userfaultfd), CASE(enter_user_namespace), CASE(exit_main_thread), CASE(exit_during_fork), CASE(protect_with_key),
};

int main(int count, char **words) {
    for (unsigned index = 0; index < COUNT(cases); index++) {
        if (count == 1) puts(cases[index].name);
        else if (strcmp(words[1], cases[index].name) == 0) ballast = fill(map(NULL, BALLAST, BOTH, 0), BALLAST, 9), cases[index].run(), puts("right");
    }
}
