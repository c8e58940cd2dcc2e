/* resident MIB [COPIED_MIB]: fills memory, and prints how many MiB of it are resident. Then a child rewrites its end. */
#include <assert.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PAGE = 4096, MIB_PAGES = 256 };

int main(int count, char **arguments) {
    size_t pages = atol(arguments[1]) * MIB_PAGES, copied = count > 2 ? atol(arguments[2]) * MIB_PAGES : 0, resident = 0;
    volatile uint64_t *memory = aligned_alloc(PAGE, pages * PAGE);
    uint64_t random = 1;
    for (size_t index = 0; index < pages * PAGE / 8; index++) {
        random = random * 6364136223846793005 + 1;
        memory[index] = random ^ random >> 29;
    }
    unsigned char *present = malloc(pages);
    assert(mincore((void *)memory, pages * PAGE, present) == 0);
    for (size_t page = 0; page < pages; page++) resident += present[page] & 1;
    printf("%zu\n", resident / MIB_PAGES), fflush(stdout);

    int status;
    if (copied == 0) return 0;
    if (fork() == 0) {
        for (size_t page = pages - copied; page < pages; page++) memory[page * PAGE / 8] = 1;
        _exit(0);
    }
    assert(wait(&status) > 0 && status == 0);
}
