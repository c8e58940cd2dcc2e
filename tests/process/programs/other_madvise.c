/* madvise(2) as a kernel answers that has pages of 16 KiB, and is older than 5.14. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdint.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { PAGE = 16384, POPULATE_READ = 22, POPULATE_WRITE = 23 };

int madvise(void *at, size_t size, int advice) {
    if (advice == POPULATE_READ || advice == POPULATE_WRITE || (advice == MADV_DONTNEED && (uintptr_t)at % PAGE)) {
        errno = EINVAL;
        return -1;
    }
    return syscall(SYS_madvise, at, advice == MADV_DONTNEED ? (size + PAGE - 1) / PAGE * PAGE : size, advice);
}
