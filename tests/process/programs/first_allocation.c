/* first_allocation LIBRARY: calls `malloc` for the first time while another thread holds the loader's lock, and waits for that. */
#include <dlfcn.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdlib.h>
#include <unistd.h>

static sem_t is_loading, has_allocated;

void while_loading(void) { sem_post(&is_loading), sem_wait(&has_allocated); }
static void *load(void *library) { return dlopen(library, RTLD_NOW); }

int main(int count, char **words) {
    pthread_t thread;
    alarm(30);
    sem_init(&is_loading, 0, 0), sem_init(&has_allocated, 0, 0);
    pthread_create(&thread, NULL, load, words[1]), sem_wait(&is_loading);
    void *volatile block = malloc(100);
    sem_post(&has_allocated), pthread_join(thread, NULL);
    return block == NULL || write(1, "right\n", 6) != 6;
}
