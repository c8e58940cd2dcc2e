// Threads that race each other on paged memory. Each argument names a race; prints "right" if every word was.
#define _GNU_SOURCE
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

enum { PAGE = 4096, WORDS = PAGE / 8, PAGES = 16381, THREADS = 96, SHARE = PAGES / THREADS };

static volatile uint64_t *memory;
static pthread_t threads[THREADS];
static atomic_int running;

static uint64_t word_of(long page, int word) { return (page * WORDS + word + 1) * 0x9E3779B97F4A7C15u; }
static void *address_of(long page) { return (void *)(memory + page * WORDS); }

static void require(int holds, const char *what, long page) {
  if (!holds) printf("wrong: %s, page %ld\n", what, page), exit(1);
}

// The pages do not compress, so that they are evicted to a lender.
static void fill(long page) {
  for (int word = 0; word < WORDS; word++) memory[page * WORDS + word] = word_of(page, word);
}

static void check(long page) { require(memory[page * WORDS + 200] == word_of(page, 200), "content", page); }

// All threads scan the same pages, up to the last one of a mapping of odd size.
static void *scan_together(void *unused) {
  for (long page = 0; page < PAGES; page++) check(page);
  return unused;
}

// Each thread adds to its own word of the same pages: a late reply must not overwrite a write.
static void *write_together(void *thread) {
  for (long page = 0; page < PAGES; page += 3) memory[page * WORDS + (long)thread] += 1;
  for (long page = 0; page < PAGES; page += 3)
    require(memory[page * WORDS + (long)thread]-- == word_of(page, (long)thread) + 1, "write", page);
  return NULL;
}

// Each thread scans its share, and discards or protects the pages that readahead has in flight.
static void *change_ahead(void *thread) {
  long first = (long)thread * SHARE;
  for (long page = first; page < first + SHARE - 12; page++) {
    check(page);
    if (page % 16 == 5) {
      require(!madvise(address_of(page + 9), PAGE, MADV_DONTNEED), "madvise", page);
      require(memory[(page + 9) * WORDS + 200] == 0, "discarded", page + 9);
      fill(page + 9);
    } else if (page % 16 == 9) {
      require(!mprotect(address_of(page + 3), PAGE, PROT_READ), "mprotect", page);
      check(page + 1), check(page + 2), check(page + 3);
      require(!mprotect(address_of(page + 3), PAGE, PROT_READ | PROT_WRITE), "mprotect", page);
    }
  }
  return NULL;
}

static void *touch_at_random(void *thread) {
  unsigned seed = (long)thread;
  for (int touch = 0; touch < 200; touch++) check(rand_r(&seed) % PAGES);
  running--;
  return NULL;
}

// The kernel refuses installs while one of these calls is pending, and four threads make them without a pause.
static void *discard_or_scan(void *thread) {
  enum { DISCARDING = 4 };
  long number = (long)thread, flags = MAP_PRIVATE | MAP_ANONYMOUS;
  for (long page = number * SHARE; page < (number + 1) * SHARE; page++) check(page);
  running--;
  if (number >= DISCARDING) return NULL;
  char *own = mmap(NULL, 16 * PAGE, PROT_READ | PROT_WRITE, flags, -1, 0);
  for (long turn = 1; running > 0; turn++) {
    require(!madvise(own, 16 * PAGE, MADV_DONTNEED), "madvise", 0);
    if (turn % 4096 == 0) require(mmap(own, 16 * PAGE, PROT_READ | PROT_WRITE, flags | MAP_FIXED, -1, 0) == own, "mmap", 0);
  }
  return NULL;
}

static void ignore(int signal) { (void)signal; }

static void start(void *(*body)(void *)) {
  running = THREADS;
  for (long thread = 0; thread < THREADS; thread++)
    require(!pthread_create(&threads[thread], NULL, body, (void *)thread), "pthread_create", 0);
}

static void join(void) {
  for (int thread = 0; thread < THREADS; thread++) pthread_join(threads[thread], NULL);
}

// Forks while faults are in flight. The child has as many threads, and may exit before they end.
static void fork_meanwhile(int child_joins) {
  start(touch_at_random);
  pid_t child = fork();
  if (child == 0) {
    start(touch_at_random);
    if (child_joins) join();
    _exit(0);
  }
  int status;
  require(waitpid(child, &status, 0) == child && status == 0, "child", 0);
  join();
}

int main(int count, char **races) {
  memory = mmap(NULL, (size_t)PAGES * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  for (long page = 0; page < PAGES; page++) fill(page);
  signal(SIGUSR1, ignore);
  while (--count) {
    const char *race = *++races;
    if (!strcmp(race, "scan")) start(scan_together), join();
    else if (!strcmp(race, "write")) start(write_together), join();
    else if (!strcmp(race, "change")) start(change_ahead), join();
    else if (!strcmp(race, "discard")) start(discard_or_scan), join();
    else if (!strcmp(race, "fork")) fork_meanwhile(1), fork_meanwhile(0);
    else if (!strcmp(race, "signal")) {
      start(touch_at_random);
      for (int turn = 0; running > 0; turn++) pthread_kill(threads[turn % THREADS], SIGUSR1), usleep(20);
      join();
    } else return 2;
  }
  scan_together(NULL);
  // The process exits with faults in flight.
  start(touch_at_random);
  puts("right");
}
