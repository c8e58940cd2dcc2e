/* Runs the case that the argument names, or lists all. */
#include "cases.h"

extern const struct named __start_cases[], __stop_cases[];
unsigned char *ballast;

uint64_t digest(const void *bytes, size_t len) {
    uint64_t sum = 0;
    for (size_t word = 0; word < len / 8; word++) sum = sum * 31 + ((const uint64_t *)bytes)[word];
    return sum;
}

long outcome(long result) { return result < 0 ? -errno : result; }

static int is_resident(void *at, size_t len) {
    unsigned char flag = 0;
    for (uintptr_t page = (uintptr_t)at / PAGE * PAGE; page < (uintptr_t)at + len && !flag; page += PAGE)
        CHECK(mincore((void *)page, PAGE, &flag) == 0);
    return flag & 1;
}

void evict(void *at, size_t len) {
    for (int round = 0; getenv("WEFT_RUN") && !getenv("JOB_FITS") && is_resident(at, len); round++) {
        CHECK(round < 1000);
        for (size_t page = 0; page < BALLAST; page += PAGE) (void)((volatile char *)ballast)[page];
        /* A repeated scan can evict only its own pages. Scattered reads evict the oldest. */
        unsigned seed = round;
        for (int left = round > 1 ? 1000 : 0; left > 0; left--) (void)((volatile char *)ballast)[rand_r(&seed) % BALLAST];
        usleep(20000);
    }
}

void *evicted(size_t len) {
    void *at = mmap(0, len + MIB, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    evict(memset(at, 1, len), len);
    return at;
}

void handle(int signal, void (*handler)(int, siginfo_t *, void *), int flags) {
    CHECK(sigaction(signal, &(struct sigaction){.sa_sigaction = handler, .sa_flags = SA_SIGINFO | flags}, 0) == 0);
}

void set_timer(long first_us, long interval_us) {
    CHECK(setitimer(ITIMER_REAL, &(struct itimerval){{0, interval_us}, {0, first_us}}, 0) == 0);
}

void await_call(const volatile pid_t *thread, long number) {
    for (long found = -1; found != number; usleep(1000)) {
        char path[64], text[32] = "";
        snprintf(path, sizeof path, "/proc/%d/syscall", *thread);
        int file = open(path, O_RDONLY);
        if (read(file, text, sizeof text - 1) > 0) sscanf(text, "%ld", &found);
        close(file);
    }
}

int is_stressed(void) { return getenv("WEFT_RUN") && !strcmp(getenv("WEFT_RUN_GATE"), "stress"); }

int scratch_file(int flags) {
    int file = open(P_tmpdir, O_TMPFILE | O_RDWR | flags, 0600);
    CHECK(file >= 0);
    return file;
}

int main(int count, char **words) {
    setvbuf(stdout, 0, _IOLBF, 0);
    for (const struct named *each = __start_cases; each < __stop_cases; each++) {
        if (count == 1) puts(each->name);
        if (count == 1 || strcmp(words[1], each->name)) continue;
        uint64_t *content = (uint64_t *)(ballast = malloc(BALLAST));
        for (uint64_t word = 0; word < BALLAST / 8; word++) content[word] = (word ^ word >> 7) * 0xbf58476d1ce4e5b9u;
        (void)evicted(PAGE);
        each->run();
    }
    return 0;
}
