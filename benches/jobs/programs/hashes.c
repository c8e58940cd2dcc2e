/* Two threads, each with a hash table of its own: filled, then read at random. */
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

enum { SLOTS = (1LL << 22) * PERCENT / 100, ENTRIES = SLOTS / 2, READS = SLOTS / 4, HOT = 8 };

static uint64_t mixed(uint64_t key)
{
    key ^= key >> 33; key *= 0xff51afd7ed558ccdULL; key ^= key >> 33;
    return key;
}

static void *work(void *seed)
{
    uint64_t start = (uintptr_t)seed, *table = calloc(SLOTS, 2 * sizeof *table), total = 0;
    if (!table) exit(1);
    for (uint64_t key = 1; key <= ENTRIES; key++) {
        uint64_t slot = mixed(key * start) % SLOTS;
        while (table[2 * slot]) slot = (slot + 1) % SLOTS;
        table[2 * slot] = key; table[2 * slot + 1] = key * key;
    }
    for (uint64_t read = 0; read < READS; read++) {
        /* Most reads go to a small part of the keys. */
        uint64_t key = mixed(read) % (read % HOT ? ENTRIES / HOT : ENTRIES) + 1, slot = mixed(key * start) % SLOTS;
        while (table[2 * slot] != key) slot = (slot + 1) % SLOTS;
        total += table[2 * slot + 1];
    }
    free(table);
    return (void *)(uintptr_t)total;
}

int main(void)
{
    pthread_t other; void *theirs;
    if (pthread_create(&other, NULL, work, (void *)3)) return 1;
    uint64_t ours = (uintptr_t)work((void *)5);
    pthread_join(other, &theirs);
    printf("%llu %llu\n", (unsigned long long)ours, (unsigned long long)(uintptr_t)theirs);
}
