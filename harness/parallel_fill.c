// parallel_fill MIB: 16 threads fill so much memory with random words, and then check it. After each pass, it prints the
// name of the pass and waits for a line.
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

enum { THREADS = 16 };
static uint64_t *data;
static size_t part_words;
static int is_checking;

static void *pass(void *part) {
    for (size_t i = (size_t)part * part_words, end = i + part_words; i < end; i++) {
        uint64_t word = i * 0x9e3779b97f4a7c15;
        word = (word ^ word >> 29) * 0xbf58476d1ce4e5b9;
        if (!is_checking) data[i] = word;
        else if (data[i] != word) abort();
    }
    return NULL;
}

int main(int count, char **arguments) {
    part_words = count == 2 ? (strtoull(arguments[1], NULL, 10) << 20) / THREADS / sizeof *data : 0;
    if (part_words == 0 || (data = malloc(THREADS * part_words * sizeof *data)) == NULL) return 2;
    for (; is_checking < 2; is_checking++) {
        pthread_t threads[THREADS];
        for (size_t part = 0; part < THREADS; part++)
            if (pthread_create(&threads[part], NULL, pass, (void *)part)) return 2;
        for (size_t part = 0; part < THREADS; part++) pthread_join(threads[part], NULL);
        puts(is_checking ? "read" : "write");
        fflush(stdout);
        getchar();
    }
    return 0;
}
