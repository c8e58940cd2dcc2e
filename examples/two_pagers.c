/* Two processes with a pager each: one writes a page, and the other faults it in.
 *
 *     make install PREFIX=$HOME/.local
 *     export PKG_CONFIG_PATH=$HOME/.local/lib/pkgconfig WEFT_SECRET=$(openssl rand -hex 32)
 *     cc examples/two_pagers.c $(pkg-config --cflags --libs weft) -o two_pagers
 *     WEFT_PAGER_SHARING=off ./two_pagers
 *
 * These pagers have no coordinator, so the reader gets a private copy, and sees no later write. The variable accepts that.
 * For coherent memory, use weft_join_pager.
 *
 * On two machines, set WEFT_HOST to each process's address, and exchange addresses and ports out of band.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include <weft.h>

enum { PAGE = 4096, PAGES = 16, OWNER = 1, READER = 0 };

static void check(int result, const char *what) {
    if (result < 0) {
        fprintf(stderr, "%s: %s\n", what, weft_last_error());
        exit(1);
    }
}

static weft_pager_t *start(char *memory, uint32_t node) {
    weft_pager_t *pager = weft_start_pager(memory, PAGES * PAGE, node, NULL);
    check(pager == NULL ? -1 : 0, "cannot start the pager");
    return pager;
}

static char *fresh_memory(void) {
    char *memory = mmap(NULL, PAGES * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (memory == MAP_FAILED) {
        perror("mmap");
        exit(1);
    }
    return memory;
}

/* Owns the pages, and exits when the reader closes its pipe. */
static int own(int port_out, int ended) {
    char *memory = fresh_memory();
    weft_pager_t *pager = start(memory, OWNER);
    strcpy(memory + 3 * PAGE, "hello");
    int port = weft_pager_port(pager);
    char byte;
    if (write(port_out, &port, sizeof port) != sizeof port || read(ended, &byte, 1) != 0) return 1;
    check(weft_pager_stop(pager), "cannot stop the owner's pager");
    return 0;
}

int main(void) {
    int ports[2], ends[2], port, status;
    if (pipe(ports) || pipe(ends)) return 1;
    pid_t owner = fork();
    if (owner == 0) {
        close(ends[1]);
        exit(own(ports[1], ends[0]));
    }
    close(ports[1]);
    if (read(ports[0], &port, sizeof port) != sizeof port) return 1;

    char *memory = fresh_memory();
    weft_pager_t *pager = start(memory, READER);
    check(weft_pager_set_peer(pager, OWNER, "127.0.0.1", port), "cannot set the peer");
    check(weft_pager_set_owner(pager, 3, OWNER), "cannot set the owner of page 3");
    printf("%s from page 3 of node %lld\n", memory + 3 * PAGE, (long long)weft_pager_owner(pager, 3));
    uint64_t remote;
    check(weft_pager_faults(pager, NULL, &remote), "cannot read the fault counters");
    printf("%llu remote fault\n", (unsigned long long)remote);
    check(weft_pager_stop(pager), "cannot stop the reader's pager");
    close(ends[1]);
    return waitpid(owner, &status, 0) == owner && status == 0 ? 0 : 1;
}
