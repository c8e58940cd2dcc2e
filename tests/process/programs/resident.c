/* resident MIB [fork|vfork|system|share]: fills memory, and prints how many MiB of it are resident. Then it takes 70 MiB that are not paged. */
#include <assert.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PAGE = 4096, MIB_PAGES = 256, BURST_PAGES = 70 * MIB_PAGES };

/* Each `dd` fills its buffer, and waits for its reader. */
static const char *SMALL_PROCESSES = "for i in $(seq 14); do dd if=/dev/zero bs=4M count=1 2>&- | sleep 2 & done; wait";

int main(int count, char **arguments) {
    size_t pages = atol(arguments[1]) * MIB_PAGES, resident = 0;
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

    const char *burst = count > 2 ? arguments[2] : "";
    if (strcmp(burst, "fork") == 0 && fork() == 0) {
        for (size_t page = pages - BURST_PAGES; page < pages; page++) memory[page * PAGE / 8] = 1;
        _exit(0);
    }
    if (strcmp(burst, "vfork") == 0 && vfork() == 0) _exit(execlp("sh", "sh", "-c", SMALL_PROCESSES, NULL));
    if (strcmp(burst, "system") == 0) assert(system(SMALL_PROCESSES) == 0);
    if (strcmp(burst, "share") == 0) {
        memset(mmap(NULL, BURST_PAGES * PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0), 1, BURST_PAGES * PAGE);
    }
    for (int status; wait(&status) > 0;) assert(status == 0);
}
