/* Content that does not compress: filled, changed in order, and read at random. */
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

enum { WORDS = (12LL << 20) * PERCENT / 100, WALKS = 6, READS = 200 * PERCENT };

static uint64_t next(uint64_t word) { return (word ^ word >> 29) * 6364136223846793005u + 1442695040888963407u; }

int main(void)
{
    uint64_t *words = malloc(WORDS * sizeof *words), total = 1;
    if (!words) return 1;
    for (size_t at = 0; at < WORDS; at++) words[at] = total = next(total);
    for (int walk = 0; walk < WALKS; walk++)
        for (size_t at = 0; at < WORDS; at++) words[at] = next(words[at]);
    for (int read = 0; read < READS; read++) total = next(total + words[(total >> 20) % WORDS]);
    printf("%llu\n", (unsigned long long)total);
}
