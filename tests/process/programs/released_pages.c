/* Releases pinned pages in several ways, and prints whether the memory hooks of Open MPI or UCX have seen each.
 * A pipe that refers to the page stands for the network card. Argument: openmpi or ucx. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <mpi.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/uio.h>
#include <ucm/api/ucm.h>
#include <unistd.h>

enum { PAGE = 4096, MIB = 1 << 20, READ_WRITE = PROT_READ | PROT_WRITE };

extern char opal_memory_base_framework[];
int mca_base_framework_open(void *framework, int flags);
int opal_mem_hooks_register_release(void (*hook)(void *, size_t, void *, bool), void *data);

static char *volatile cached;
static int card[2];

static void on_release(void *at, size_t len, void *data, bool is_allocator) {
    /* A hook may use the allocator that has called it (https://github.com/jemalloc/jemalloc/issues/500). */
    void *volatile record = malloc(100);
    free(record);
    if ((char *)at <= cached && cached < (char *)at + len) cached = 0;
}

static void on_event(ucm_event_type_t type, ucm_event_t *event, void *data) {
    on_release(event->vm_unmapped.address, event->vm_unmapped.size, data, false);
}

static char *pinned(char *buffer) {
    cached = memset((char *)((long)(buffer + 2 * PAGE) & -PAGE), 1, PAGE);
    if (pipe(card) != 0 || vmsplice(card[1], &(struct iovec){cached, PAGE}, 1, 0) != PAGE) abort();
    return buffer;
}

static char *mapped(int flags) { return pinned(mmap(0, MIB, READ_WRITE, flags | MAP_ANONYMOUS, -1, 0)); }

/* If the cache still has the address, the card must have the page that is mapped there. A page that has kept its
 * content was at most evicted, which a card's pin prevents, and a pipe's reference does not. */
static void check(const char *way) {
    char sent = 0, *page = cached;
    bool is_kept = false;
    if (page && msync(page, PAGE, MS_ASYNC) == 0) is_kept = *page == 1, *page = 2, (void)!read(card[0], &sent, 1);
    printf("%s: %s\n", way, !page || is_kept || sent == 2 ? "current" : "stale");
}

int main(int count, char **words) {
    MPI_Init(0, 0);
    if (strcmp(words[1], "ucx") == 0 ? ucm_set_event_handler(UCM_EVENT_VM_UNMAPPED, 0, on_event, 0) != UCS_OK
                                     : mca_base_framework_open(opal_memory_base_framework, 0) ||
                                           opal_mem_hooks_register_release(on_release, 0))
        return puts("the hooks do not work"), 1;
    char *ballast = memset(malloc(96 * MIB), 1, 96 * MIB);
    free(pinned(malloc(40 * MIB))), check("free");
    char *volatile grown = realloc(pinned(malloc(40 * MIB)), 400 * MIB);
    check("realloc"), free(grown);
    /* Long enough for a background thread to purge it. */
    free(pinned(malloc(MIB))), sleep(3), check("free while idle");
    munmap(mapped(MAP_PRIVATE), MIB), check("munmap");
    munmap(mapped(MAP_SHARED), MIB), check("munmap of shared memory");
    madvise(mapped(MAP_PRIVATE), MIB, MADV_DONTNEED), check("madvise");
    mremap(mapped(MAP_PRIVATE), MIB, 64 * MIB, MREMAP_MAYMOVE), check("mremap");
    free(ballast);
    return MPI_Finalize();
}
