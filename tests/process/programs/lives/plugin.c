/* A library whose constructor allocates, starts a thread, and takes a lock of the program. */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define TABLE_BYTES (3 << 20)

void enlist(void);
static char *table;

static void *fill(void *unused) { return memset(table, 7, TABLE_BYTES), unused; }

__attribute__((constructor)) static void begin(void) {
    pthread_t thread;
    table = malloc(TABLE_BYTES);
    if (pthread_create(&thread, NULL, fill, NULL) == 0) pthread_join(thread, NULL);
    enlist();
}

__attribute__((destructor)) static void end(void) { free(table); }

char *describe(void) {
    long sum = 0;
    char *text = malloc(32);
    for (long at = 0; at < TABLE_BYTES; at += 4096) sum += table[at];
    snprintf(text, 32, "%ld", sum);
    return text;
}
