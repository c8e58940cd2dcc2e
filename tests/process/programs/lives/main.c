/* lives SEED STATE native|loaded: a random tree of processes, with threads, programs, libraries, signals, limits and terminals.
 *
 * Each process prints lines that begin with its path in the tree, such as "7.0.2". They depend on the seed alone, not on timing
 * or addresses, so two runs can be compared. With `loaded`, a program that lacks Weft's library prints a further line. */
#include "lives.h"
#include <dlfcn.h>
#include <stdarg.h>
#include <sys/mman.h>

#define DEPTH_MAX 3
#define CHILDREN_MAX 3
#define BLOCKS 12
#define PAGE_WORDS 512

char *program, path[64];
static char *expectation;
static uint64_t state;
static int child_count, is_forked;
static struct { uint64_t *at; long pages; int is_mapped; } blocks[BLOCKS];

static uint64_t mix(uint64_t value) {
    value = (value ^ value >> 30) * 0xbf58476d1ce4e5b9;
    value = (value ^ value >> 27) * 0x94d049bb133111eb;
    return value ^ value >> 31;
}

uint64_t draw(void) { return mix(state += 0x9e3779b97f4a7c15); }
long below(long end) { return draw() % end; }

void say(const char *format, ...) {
    char line[400];
    va_list values;
    va_start(values, format);
    int length = snprintf(line, sizeof line, "%s ", path);
    length += vsnprintf(line + length, sizeof line - length - 1, format, values);
    va_end(values);
    line[length++] = '\n';
    if (write(STDERR_FILENO, line, length) != length) _exit(98);
}

void fail(const char *what) {
    say("FAILED %s: %s", what, strerror(errno));
    _exit(99);
}

static int depth(void) {
    int dots = 0;
    for (char *at = path; *at; at++) dots += *at == '.';
    return dots;
}

int may_have_child(void) { return depth() < DEPTH_MAX && child_count < CHILDREN_MAX - depth(); }

static void plan(struct arguments *next, const char *suffix) {
    snprintf(next->path, sizeof next->path, "%.50s%.9s", path, suffix);
    snprintf(next->state, sizeof next->state, "%lu", draw());
    memcpy(next->words, (char *[]){program, next->path, next->state, expectation, NULL}, sizeof next->words);
}

void plan_child(struct arguments *child) { plan(child, (char[]){'.', '0' + child_count++, 0}); }

void become(const struct arguments *child) {
    strcpy(path, child->path);
    state = strtoull(child->state, NULL, 10);
    child_count = 0, is_forked = 1;
}

/* Replaces a block. Half of each page does not compress. */
void grow(void) {
    typeof(*blocks) *block = &PICK(blocks);
    if (block->is_mapped) munmap(block->at, block->pages * 4096);
    else free(block->at);
    block->pages = 1 + below(below(3) ? 1500 : 30);
    block->is_mapped = !below(4);
    block->at = block->is_mapped ? mmap(NULL, block->pages * 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)
                                 : malloc(block->pages * 4096);
    MUST(block->at != NULL && block->at != MAP_FAILED);
    uint64_t seed = draw();
    for (long word = 0; word < block->pages * PAGE_WORDS; word++) block->at[word] = word & 256 ? seed : mix(seed + word);
}

/* Of a word in each page. It calls nothing, so any thread or signal handler may use it. */
uint64_t digest(void) {
    uint64_t sum = 0;
    for (int index = 0; index < BLOCKS; index++)
        for (long page = 0; page < blocks[index].pages; page++) sum = mix(sum + blocks[index].at[page * PAGE_WORDS + page % PAGE_WORDS]);
    return sum;
}

static void check(void) { say("memory %016lx", digest()); }

void take_steps(long count) {
    static void (*const alone[])(void) = {
        grow, grow, grow, check, run_thread, run_thread, toggle_logger, add_fork_handlers, use_plugin, change_signals,
        change_signals, send_signal, interrupt_call, catch_fault, change_environment, change_limit, report_state,
    };
    static void (*const with_child[])(void) = {
        fork_child, fork_child, fork_child, start_program, start_program, start_program, control_job, fork_during_dlopen,
    };
    while (count-- > 0) (!below(4) && may_have_child() ? PICK(with_child) : PICK(alone))();
}

static void say_goodbye(void) { say("at exit %016lx", digest()); }

static void *outlive(void *first) {
    MUST(pthread_join((pthread_t)first, NULL) == 0);
    grow();
    check();
    return NULL;
}

static _Noreturn void finish(void) {
    static const int deadly[] = {SIGTERM, SIGINT, SIGKILL, SIGHUP, SIGSEGV, SIGUSR1};
    struct arguments next;
    pthread_t last;
    stop_logger();
    switch (below(strlen(path) < 16 ? 8 : 6)) {
    case 0: _exit(below(90));
    case 1: abort();
    case 2: {
        int number = PICK(deadly);
        signal(number, SIG_DFL);
        set_blocked(number, 0);
        kill(getpid(), number);
        for (;;) pause();
    }
    case 3:
        /* Once the C library has started its thread for timers, the process no longer ends with the program's last thread.
         * The thread of a forked child may be detached, and then cannot be joined. */
        if (has_timer_thread || is_forked) break;
        MUST(pthread_create(&last, NULL, outlive, (void *)pthread_self()) == 0);
        pthread_exit(NULL);
    case 6:
    case 7:
        plan(&next, "x");
        replace_program(&next);
    }
    atexit(say_goodbye);
    exit(below(90));
}

void live(void) {
    for (long count = below(depth() ? 5 : 9); count > 0; count--) grow();
    take_steps(3 + below(depth() ? 8 : 16));
    report_state();
    check();
    finish();
}

int main(int count, char **words) {
    if (count != 4) return 2;
    program = words[0], expectation = words[3];
    snprintf(path, sizeof path, "%s", words[1]);
    state = strtoull(words[2], NULL, 10);
    MUST(setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0}) == 0);
    Dl_info library;
    MUST(dladdr(dlsym(RTLD_DEFAULT, "fork"), &library));
    if (strcmp(expectation, "loaded") == 0 && !strstr(library.dli_fname, "libweft_preload")) say("has escaped");
    report_state();
    live();
}
