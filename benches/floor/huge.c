/* huge small|huge: the CPU time for each 4 KiB, in microseconds, to supply new memory through userfaultfd and to evict it in blocks.
   Small pages are copied from zeros, and huge ones are allocated aside and moved. Decision 40 uses this. */
#define _GNU_SOURCE
#include <linux/userfaultfd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define CHECK(what) ((what) ? (void)0 : (perror(#what), exit(1)))
#define MOVE _IOWR(0xAA, 0x05, struct uffdio_copy)
enum { PAGES = 512, UNIT = PAGES * 4096, BLOCK = UNIT / 8, UNITS = 300, RESIDENT = 100 };
static int uffd;

static double cpu_us(void) { return clock() * 1e6 / CLOCKS_PER_SEC; }

static char *map(size_t bytes, int is_registered) {
    char *at = mmap(0, bytes + UNIT, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(at != MAP_FAILED);
    at += -(size_t)at % UNIT;
    struct uffdio_register range = {.range = {(size_t)at, bytes}, .mode = UFFDIO_REGISTER_MODE_MISSING};
    CHECK(!is_registered || !ioctl(uffd, UFFDIO_REGISTER, &range));
    return at;
}

static void transfer(unsigned long call, char *to, char *from, size_t bytes) {
    struct uffdio_copy argument = {.dst = (size_t)to, .src = (size_t)from, .len = bytes};
    CHECK(!ioctl(uffd, call, &argument));
}

int main(int count, char **arguments) {
    int is_huge = count > 1 && !strcmp(arguments[1], "huge");
    uffd = syscall(SYS_userfaultfd, UFFD_USER_MODE_ONLY);
    CHECK(!ioctl(uffd, UFFDIO_API, &(struct uffdio_api){.api = UFFD_API}));
    char *source = map(UNIT, 0), *staging = map(UNIT, 1), *data = map(UNITS * UNIT, 1);
    CHECK(!madvise(source, UNIT, is_huge ? MADV_HUGEPAGE : MADV_NOHUGEPAGE));
    double supplying = 0, evicting = 0;
    for (char *unit = data; unit < data + UNITS * UNIT; unit += UNIT) {
        double began = cpu_us();
        if (is_huge) source[0] = 0;
        transfer(is_huge ? MOVE : UFFDIO_COPY, unit, source, UNIT);
        supplying += cpu_us() - began;
        memset(unit, 1, UNIT);
        if (unit < data + RESIDENT * UNIT) continue;
        began = cpu_us();
        for (int at = 0; at < UNIT; at += BLOCK) transfer(MOVE, staging + at, unit - RESIDENT * UNIT + at, BLOCK);
        CHECK(!madvise(staging, UNIT, MADV_DONTNEED));
        evicting += cpu_us() - began;
    }
    printf("supply %.2f evict %.2f\n", supplying / UNITS / PAGES, evicting / (UNITS - RESIDENT) / PAGES);
}
