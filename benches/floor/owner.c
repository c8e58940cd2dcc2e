/* owner thread|process move|copy: the CPU time of evicting a page and faulting it back in, in microseconds, if the pager is a
   thread of the program or another process. Pages go to one buffer, so the network is left out. Decision 39 uses this. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/userfaultfd.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(what) ((what) ? (void)0 : (perror(#what), exit(1)))
#define MOVE _IOWR(0xAA, 0x05, struct uffdio_copy)
enum { PAGE = 4096, BLOCK = 64 * PAGE, BLOCKS = 4096, RESIDENT = 128 };
static char *data, *staging, *shared, outgoing[BLOCK];
static int uffd, memory, ends[2], is_process, moves;

static char *map(long bytes, int kind) { return mmap(0, bytes, PROT_READ | PROT_WRITE, kind | MAP_ANONYMOUS, -1, 0); }

static void take(char *block) {
    if (moves) {
        CHECK(ioctl(uffd, MOVE, &(struct uffdio_copy){(long)staging, (long)block, BLOCK, 0, 0}) == 0);
        if (is_process) memcpy(shared, staging, BLOCK);
    } else {
        CHECK(pread(memory, shared, BLOCK, (long)block) == BLOCK);
    }
    CHECK(madvise(moves ? staging : block, BLOCK, MADV_DONTNEED) == 0);
}

static void *evictor(void *block) {
    while (read(ends[1], &block, sizeof block) > 0) take(block), CHECK(write(ends[1], "", 1) == 1);
    return NULL;
}

static void *pager(void *unused) {
    struct uffd_msg message;
    for (long number = 0; number < BLOCKS; number++) {
        char *oldest = data + (number - RESIDENT) * BLOCK;
        CHECK(read(uffd, &message, sizeof message) > 0);
        if (number >= RESIDENT && !is_process) take(oldest);
        if (number >= RESIDENT && is_process) {
            CHECK(write(ends[0], &oldest, sizeof oldest) > 0 && read(ends[0], &message, 1) == 1);
            memcpy(outgoing, shared, BLOCK);
        }
        CHECK(ioctl(uffd, UFFDIO_COPY, &(struct uffdio_copy){(long)data + number * BLOCK, (long)outgoing, BLOCK, 0, 0}) == 0);
    }
    return unused;
}

static double cpu_us(int who) {
    struct rusage use;
    getrusage(who, &use);
    return (use.ru_utime.tv_sec + use.ru_stime.tv_sec) * 1e6 + use.ru_utime.tv_usec + use.ru_stime.tv_usec;
}

int main(int count, char **words) {
    pthread_t thread;
    long bytes = (long)BLOCKS * BLOCK;
    CHECK(count == 3 && socketpair(AF_UNIX, SOCK_SEQPACKET, 0, ends) == 0);
    is_process = !strcmp(words[1], "process"), moves = !strcmp(words[2], "move");
    data = map(bytes + BLOCK, MAP_PRIVATE), staging = data + bytes, shared = map(BLOCK, MAP_SHARED);
    uffd = syscall(SYS_userfaultfd, UFFD_USER_MODE_ONLY), memory = open("/proc/self/mem", O_RDONLY);
    CHECK(ioctl(uffd, UFFDIO_API, &(struct uffdio_api){UFFD_API, 0, 0}) == 0);
    CHECK(ioctl(uffd, UFFDIO_REGISTER, &(struct uffdio_register){{(long)data, bytes + BLOCK}, UFFDIO_REGISTER_MODE_MISSING, 0}) == 0);
    if (is_process && fork() == 0) return pager(NULL), 0;
    CHECK(pthread_create(&thread, NULL, is_process ? evictor : pager, NULL) == 0);
    for (long at = 0; at < bytes; at += PAGE) ((volatile char *)data)[at] = 1;
    wait(NULL);
    printf("%.2f\n", (cpu_us(RUSAGE_SELF) + cpu_us(RUSAGE_CHILDREN)) / (bytes / PAGE));
}
