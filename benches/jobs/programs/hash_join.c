// hash_join SCALE: builds a hash table of SCALE x 192 MiB, and joins a table of SCALE x 576 MiB with it three times.
// The rows do not compress. Prints a checksum of each join.
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#define FULL_SLOTS (12ull << 20)

struct slot { uint64_t key, value; };
struct row { uint64_t key, columns[7]; };

// SplitMix64's finalizer, which returns 0 only for 0.
static uint64_t mix(uint64_t x) {
    x = (x ^ (x >> 30)) * 0xbf58476d1ce4e5b9;
    x = (x ^ (x >> 27)) * 0x94d049bb133111eb;
    return x ^ (x >> 31);
}

static struct slot *find(struct slot *table, size_t slots, uint64_t key) {
    size_t at = key % slots;
    while (table[at].key != 0 && table[at].key != key) at = (at + 1) % slots;
    return &table[at];
}

int main(int count, char **arguments) {
    size_t slots = count == 2 ? (size_t)(FULL_SLOTS * atof(arguments[1])) : 0, keys = slots * 3 / 4, rows = keys;
    struct row *facts = keys > 0 ? malloc(rows * sizeof *facts) : NULL;
    struct slot *table = facts ? calloc(slots, sizeof *table) : NULL;
    if (table == NULL) {
        fputs("hash_join: give a positive scale for which there is enough memory\n", stderr);
        return 1;
    }
    for (size_t i = 0; i < rows; i++) {
        facts[i].key = mix(mix(~i) % keys + 1);
        for (size_t column = 0; column < 7; column++) facts[i].columns[column] = mix(8 * i + column);
    }
    for (size_t i = 1; i <= keys; i++) *find(table, slots, mix(i)) = (struct slot){mix(i), mix(~i)};
    for (size_t column = 0; column < 3; column++) {
        uint64_t sum = 0;
        for (size_t i = 0; i < rows; i++) sum += facts[i].columns[column] ^ find(table, slots, facts[i].key)->value;
        printf("%" PRIx64 "\n", sum);
    }
    return 0;
}
