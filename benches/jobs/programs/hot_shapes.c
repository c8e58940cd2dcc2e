// hot_shapes SHAPE SCALE: updates random words of SCALE x 512 MiB that do not compress, and prints a checksum.
// One update in 300 goes anywhere, and the others to a hot set of about a quarter of the pages:
//   runs:  4,096 runs of 1 to 15 pages at random places
//   drift: three of every seven pages in a window that slides once through the memory
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { PAGE_WORDS = 512, FULL_PAGES = 1 << 17, UPDATES_PER_PAGE = 200 };

// SplitMix64's finalizer.
static uint64_t mix(uint64_t x) {
    x = (x ^ (x >> 30)) * 0xbf58476d1ce4e5b9;
    x = (x ^ (x >> 27)) * 0x94d049bb133111eb;
    return x ^ (x >> 31);
}

static size_t in_run(uint64_t chance, size_t pages) {
    uint64_t run = mix(chance % (pages / 32) + 1);
    return run % pages + (chance >> 32) % (1 + (run >> 40) % 15);
}

static size_t in_window(uint64_t chance, size_t pages, size_t start) {
    return (start / 7 + chance % (pages / 12)) * 7 + (chance >> 32) % 3;
}

int main(int count, char **arguments) {
    size_t pages = count == 3 ? (size_t)(FULL_PAGES * atof(arguments[2])) : 0;
    uint64_t *data = pages >= 32 ? malloc(pages * PAGE_WORDS * sizeof *data) : NULL, sum = 0;
    if (data == NULL) {
        fputs("hot_shapes: give runs or drift, and a positive scale for which there is enough memory\n", stderr);
        return 1;
    }
    int drifts = strcmp(arguments[1], "drift") == 0;
    for (size_t i = 0; i < pages * PAGE_WORDS; i++) data[i] = mix(i);
    for (size_t i = 0; i < pages * UPDATES_PER_PAGE; i++) {
        uint64_t chance = mix(~i);
        size_t page = i % 300 == 0 ? chance : drifts ? in_window(chance, pages, i / UPDATES_PER_PAGE) : in_run(chance, pages);
        sum += data[page % pages * PAGE_WORDS + (chance >> 55)] += i;
    }
    printf("%" PRIx64 "\n", sum);
    return 0;
}
