/* Each case prints what it observes, which must be the same natively and inside the gate. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PAGE = 4096, MIB = 1 << 20, BALLAST = 24 * MIB };

struct named { const char *name; void (*run)(void); };

#define CASE(name)                                                                                  \
    static void name(void);                                                                         \
    __attribute__((used, section("cases"))) static const struct named name##_entry = {#name, name}; \
    static void name(void)
#define SHOW(value) printf("%s = %ld\n", #value, (long)(value))
#define CHECK(condition) ((condition) ? (void)0 : (printf("%s: %m\n", #condition), exit(1)))

/* More than the local limit, so that most of it is evicted. */
extern unsigned char *ballast;

uint64_t digest(const void *bytes, size_t len);
/* The result of a call, or its negative error number. */
long outcome(long result);
/* Paged memory that is not resident under `weft run`. */
void *evicted(size_t len);
/* Touches the ballast until some memory is evicted; natively, or with JOB_FITS set, it returns at once. */
void evict(void *at, size_t len);
void handle(int signal, void (*handler)(int, siginfo_t *, void *), int flags);
/* SIGALRM after so many microseconds, and then at an interval. */
void set_timer(long first_us, long interval_us);
/* Returns when a thread of this process waits in this system call. */
void await_call(const volatile pid_t *thread, long number);
int is_stressed(void);
int scratch_file(int flags);
