/* Threads that touch pages, and the least pager that keeps all their faults in flight. A library for benches/threads.
 *
 * The pager is one thread with one connection. It sends the pending faults with one write, and installs the replies in
 * order. It has no eviction, no grants and no deadlines. */
#include "floor.h"
#include <linux/userfaultfd.h>
#include <pthread.h>
#include <stdatomic.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>

#define THREADS_MAX 256
#define BURST 64
/* A shorter touch found its page resident. */
#define FAULT_MIN_NS 20000

struct toucher {
    pthread_t thread;
    const volatile char *memory;
    const uint64_t *pages; /* the page numbers to choose from */
    uint64_t first, count, random, until_ns, done;
};

static void *touch_at_random(void *argument) {
    struct toucher *t = argument;
    for (uint64_t before = now_ns(), after; before < t->until_ns; before = after) {
        t->random = t->random * 6364136223846793005ull + 1442695040888963407ull;
        uint64_t index = (t->random >> 32) % t->count;
        (void)t->memory[(t->pages ? t->pages[index] : index) * PAGE];
        after = now_ns();
        t->done += after - before > FAULT_MIN_NS;
    }
    return 0;
}

static void *scan(void *argument) {
    struct toucher *t = argument;
    for (; t->done < t->count && now_ns() < t->until_ns; t->done++) (void)t->memory[(t->first + t->done) * PAGE];
    return 0;
}

/* Runs `body` in each thread, and returns how much they did in a second together. */
static double per_second(void *(*body)(void *), struct toucher model, int threads, uint64_t stride, double seconds) {
    struct toucher touchers[THREADS_MAX];
    uint64_t began = now_ns(), done = 0;
    for (int i = 0; i < threads; i++) {
        touchers[i] = model;
        touchers[i].first = i * stride;
        touchers[i].random = began + i * 0x9E3779B97F4A7C15ull;
        touchers[i].until_ns = began + (uint64_t)(seconds * 1e9);
        if ((errno = pthread_create(&touchers[i].thread, 0, body, &touchers[i]))) DIE("pthread_create");
    }
    for (int i = 0; i < threads; i++) {
        pthread_join(touchers[i].thread, 0);
        done += touchers[i].done;
    }
    return done * 1e9 / (now_ns() - began);
}

/* Faults on random pages: among the `count` that `pages` lists, or among the first `count` if it is null. */
double faults_per_second(const char *memory, const uint64_t *pages, uint64_t count, int threads, double seconds) {
    return per_second(touch_at_random, (struct toucher){.memory = memory, .pages = pages, .count = count}, threads, 0, seconds);
}

/* Each thread scans its own part of the first `count` pages. */
double scanned_pages_per_second(const char *memory, uint64_t count, int threads, double seconds) {
    return per_second(scan, (struct toucher){.memory = memory, .count = count / threads}, threads, count / threads, seconds);
}

/* The lender of the floor: answers each request with a page, for one connection after the other. */
void lend(int listener) {
    char *pages = touched(BURST * PAGE);
    for (struct request requests[BURST - 1];;) {
        int fd = accept(listener, 0, 0);
        socket_options(fd);
        for (ssize_t got, held = 0; (got = recv(fd, requests, sizeof requests, 0)) > 0; held %= sizeof *requests) {
            held += got;
            send_all(fd, pages, held / sizeof *requests * PAGE, 0);
        }
        close(fd);
    }
}

struct pager {
    int uffd, lender;
    atomic_int stops;
};

static void *serve(void *argument) {
    struct pager *pager = argument;
    char *input = touched(BURST * PAGE);
    uint64_t waiting[2 * THREADS_MAX], sent = 0, installed = 0, held = 0;
    struct pollfd watched[] = {{.fd = pager->uffd, .events = POLLIN}, {.fd = pager->lender, .events = POLLIN}};
    while (!pager->stops || installed < sent) {
        poll(watched, 2, 20);
        struct uffd_msg faults[BURST];
        struct request requests[BURST];
        ssize_t count = watched[0].revents ? read(pager->uffd, faults, sizeof faults) / (ssize_t)sizeof *faults : 0;
        for (ssize_t i = 0; i < count; i++) {
            requests[i] = (struct request){.offset = faults[i].arg.pagefault.address & ~(PAGE - 1), .length = PAGE};
            waiting[sent++ % (2 * THREADS_MAX)] = requests[i].offset;
        }
        if (count > 0) send_all(pager->lender, requests, count * sizeof *requests, 0);
        if (!watched[1].revents) continue;
        ssize_t got = recv(pager->lender, input + held, BURST * PAGE - held, 0);
        if (got <= 0) DIE("recv");
        char *page = input;
        for (held += got; held >= PAGE; held -= PAGE, page += PAGE) {
            struct uffdio_copy copy = {.dst = waiting[installed++ % (2 * THREADS_MAX)], .src = (uintptr_t)page, .len = PAGE};
            ioctl(pager->uffd, UFFDIO_COPY, &copy);
        }
        memmove(input, page, held);
    }
    munmap(input, BURST * PAGE);
    return 0;
}

/* As `faults_per_second`, through the floor's pager. Its memory is so large that a page is seldom touched twice. */
double floor_faults_per_second(const char *host, int port, int threads, double seconds) {
    const size_t bytes = 4ul << 30;
    char *memory = mmap(0, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = inet_addr(host)};
    struct pager pager = {.uffd = syscall(SYS_userfaultfd, O_NONBLOCK | O_CLOEXEC), .lender = connected(&address)};
    struct uffdio_api api = {.api = UFFD_API};
    struct uffdio_register range = {.range = {(uintptr_t)memory, bytes}, .mode = UFFDIO_REGISTER_MODE_MISSING};
    if (ioctl(pager.uffd, UFFDIO_API, &api) || ioctl(pager.uffd, UFFDIO_REGISTER, &range)) DIE("userfaultfd");
    pthread_t thread;
    if ((errno = pthread_create(&thread, 0, serve, &pager))) DIE("pthread_create");
    double rate = faults_per_second(memory, 0, bytes / PAGE, threads, seconds);
    pager.stops = 1;
    pthread_join(thread, 0);
    munmap(memory, bytes);
    close(pager.uffd);
    close(pager.lender);
    return rate;
}
