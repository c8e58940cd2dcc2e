// fill_scan SCALE: fills one allocation of SCALE x 8 GiB, scans it, and reads random words. Prints a checksum of each
// pass. The upper half of each word is zero, so pages compress moderately.
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#define FULL_WORDS (1ull << 30)
#define FULL_READS 100000

// SplitMix64's finalizer.
static uint64_t mix(uint64_t x) {
    x = (x ^ (x >> 30)) * 0xbf58476d1ce4e5b9;
    x = (x ^ (x >> 27)) * 0x94d049bb133111eb;
    return x ^ (x >> 31);
}

int main(int count, char **arguments) {
    double scale = count == 2 ? atof(arguments[1]) : 0;
    size_t words = (size_t)(FULL_WORDS * scale);
    uint64_t *data = words > 0 ? malloc(words * sizeof *data) : NULL;
    if (data == NULL) {
        fputs("fill_scan: give a positive scale for which there is enough memory\n", stderr);
        return 1;
    }
    for (size_t i = 0; i < words; i++) data[i] = mix(i) >> 32;

    uint64_t scanned = 0, picked = 0;
    for (size_t i = 0; i < words; i++) scanned += data[i] ^ i;
    for (uint64_t i = 0; i < FULL_READS * scale; i++) picked += data[mix(~i) % words];
    free(data);
    printf("%" PRIx64 " %" PRIx64 "\n", scanned, picked);
    return 0;
}
