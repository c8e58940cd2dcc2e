// A library that is loaded after a region was attached. Each function does something that paging by signals must
// survive, and returns the sum of the bytes.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <sys/mman.h>
#include <unistd.h>

static const unsigned char *bytes;
static size_t count;

static void *add(void *unused) {
    size_t sum = 0;
    for (size_t index = 0; index < count; index++) sum += bytes[index];
    return (void *)sum;
}

static size_t sum_of(void *start, size_t size) {
    bytes = start, count = size;
    return (size_t)add(NULL);
}

__attribute__((constructor)) static void handle_crashes(void) { signal(SIGSEGV, _exit); }

size_t protected(void *start, size_t size) {
    mprotect(start, size, PROT_READ);
    return sum_of(start, size);
}

size_t protected_with_key(void *start, size_t size) {
    pkey_mprotect(start, size, PROT_READ, -1);
    return sum_of(start, size);
}

size_t protected_through_dlsym(void *start, size_t size) {
    ((int (*)(void *, size_t, int))dlsym(RTLD_DEFAULT, "mprotect"))(start, size, PROT_READ);
    return sum_of(start, size);
}

size_t with_own_handler(void *start, size_t size) {
    sigaction(SIGSEGV, &(struct sigaction){.sa_handler = _exit}, NULL);
    return sum_of(start, size);
}

size_t in_thread_without_signals(void *start, size_t size) {
    sigset_t all, before;
    pthread_t thread;
    void *sum;
    bytes = start, count = size;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    pthread_create(&thread, NULL, add, NULL);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    pthread_join(thread, &sum);
    return (size_t)sum;
}
