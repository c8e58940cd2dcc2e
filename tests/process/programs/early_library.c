/* A library whose constructor runs before that of Weft's, for native_habits.c. EARLY selects what it does. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdlib.h>
#include <string.h>

void *hold_much(void *unused);
static pthread_t worker;
static sem_t is_wanted;

static void *serve(void *unused) { return sem_wait(&is_wanted), hold_much(unused); }

__attribute__((constructor)) static void begin(void) {
    const char *what = getenv("EARLY");
    sem_init(&is_wanted, 0, 0);
    if (what && strcmp(what, "thread") == 0) pthread_create(&worker, NULL, serve, NULL);
    if (what && strcmp(what, "fill") == 0) hold_much(NULL);
}

void use_worker(void) { sem_post(&is_wanted), pthread_join(worker, NULL); }

char *getenv(const char *name) {
    return strcmp(name, "WRAPPED") == 0 ? "yes" : ((typeof(getenv) *)dlsym(RTLD_NEXT, "getenv"))(name);
}

int execvp(const char *name, char *const *words) { return 7; }
