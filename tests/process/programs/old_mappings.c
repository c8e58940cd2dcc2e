// Fills mappings in turn, of which only the last exceeds 96 MiB. Then it reads all but the oldest two again.
#include <string.h>
#include <sys/mman.h>

enum { COUNT = 6, BYTES = 18 << 20, PAGE = 4096, UNUSED = 2 };

int main(void) {
    volatile char *mappings[COUNT];
    for (int index = 0; index < COUNT; index++) {
        void *mapping = mmap(0, BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        mappings[index] = memset(mapping, index + 1, BYTES);
    }
    for (int index = UNUSED; index < COUNT; index++)
        for (int at = 0; at < BYTES; at += PAGE)
            if (mappings[index][at] != index + 1) return 1;
    return 0;
}
