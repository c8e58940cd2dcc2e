/* Runs the cases, and prints their outcomes for `runs.py`. Usage: PROGRAM native|paged BLOCK_DEVICE
 *
 * `paged` runs each case once, after its buffers were evicted. `native` runs it in a new process for each layout:
 *
 *   plain    as in `paged`
 *   tight    an inaccessible page follows the last byte of each buffer
 *   hidden   the page with the last byte of one buffer is inaccessible
 *
 * The harness keeps its own data out of paged memory, so an eviction has little to do.
 */

#define _GNU_SOURCE
#include "harness.h"

#include <assert.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define BUFFERS_MAX 16
#define BUFFER_BYTES_MAX (32 * PAGE)
#define ARENA_PAGES 128
/* More than the test's `--local`, so that the process gets a pager. */
#define BALLAST_BYTES (20 << 20)
#define UNWRITTEN 0xa5

/* Any other layout is the index of the hidden buffer. */
enum { PLAIN = -2, TIGHT = -1 };

struct buffer {
    unsigned char *at;
    size_t len;
    bool varies;
    /* The argument that points to it, and the offsets of the pointers in between, as in "1.16.0". */
    char path[32];
    unsigned char before[BUFFER_BYTES_MAX];
};

const char *requirement = "", *block_device;

static bool is_paged;
static int layout = PLAIN;
static unsigned char *arena;
static size_t used_pages;
static struct buffer buffers[BUFFERS_MAX];
static int count;
/* Tells the parent of a native run how many buffers the case has. */
static int *shared_count;

static struct {
    long id, number, result;
    const long *arguments;
    volatile bool may_continue;
} thread;

static unsigned char *page_of(const unsigned char *at) { return (unsigned char *)((long)at & -PAGE); }
static unsigned char *last_page(const struct buffer *buffer) { return page_of(buffer->at + buffer->len - 1); }

/* Two unused pages follow each buffer: the gate may pin more than a buffer's size, and it merges adjacent pins. */
static long place(const void *content, size_t len, size_t offset) {
    assert(count < BUFFERS_MAX && len > 0 && len <= BUFFER_BYTES_MAX);
    struct buffer *buffer = &buffers[count++];
    buffer->at = arena + used_pages * PAGE + offset;
    buffer->len = len, buffer->varies = false, buffer->path[0] = 0;
    used_pages += (offset + len + PAGE - 1) / PAGE + 2;
    assert(used_pages <= ARENA_PAGES);
    memset(last_page(buffer), 0, PAGE);
    content ? memcpy(buffer->at, content, len) : memset(buffer->at, UNWRITTEN, len);
    return (long)buffer->at;
}

long bytes(const void *content, size_t len) { return place(content, len, ((layout != TIGHT) - len) % PAGE); }
long aligned(const void *content, size_t len) { return place(content, len, layout == TIGHT ? -len % PAGE : 0); }
long unaligned_byte(void) { return place(NULL, 1, PAGE - 1); }
long text(const char *content) { return bytes(content, strlen(content) + 1); }
long out(size_t len) { return bytes(NULL, len); }
long zeros(size_t len) { return (long)memset((void *)out(len), 0, len); }

static struct buffer *buffer_at(long address) {
    for (int index = 0; index < count; index++)
        if ((long)buffers[index].at == address) return &buffers[index];
    return NULL;
}

long varying(long buffer) {
    buffer_at(buffer)->varies = true;
    return buffer;
}

/* Names the buffer at this address, if there is one, and those to which it points. */
static void name_buffers(long address, const char *prefix, int position) {
    struct buffer *buffer = buffer_at(address);
    if (!buffer || buffer->path[0]) return;
    snprintf(buffer->path, sizeof buffer->path, "%s%s%d", prefix, *prefix ? "." : "", position);
    for (size_t offset = 0; offset + sizeof address <= buffer->len; offset += sizeof address) {
        memcpy(&address, buffer->at + offset, sizeof address);
        name_buffers(address, buffer->path, offset);
    }
}

static bool is_clone(long number) { return number == SYS_clone || number == SYS_clone3; }

/* The child of a `clone` shares the stack, so it stays in here. It exits when its parent's call is over. */
static long system_call(long number, const long arguments[6]) {
    register long fourth __asm__("r10") = arguments[3], fifth __asm__("r8") = arguments[4];
    register long sixth __asm__("r9") = arguments[5];
    long has_child = is_clone(number);
    __asm__ volatile("syscall; test %[child], %[child]; jz 2f; test %%rax, %%rax; jnz 2f\n"
                     "1: mov %[yield], %%eax; syscall; cmpb $0, %[may_continue]; jz 1b\n"
                     "mov %[exit], %%eax; xor %%edi, %%edi; syscall\n"
                     "2:"
                     : "+&a"(number)
                     : "D"(arguments[0]), "S"(arguments[1]), "d"(arguments[2]), "r"(fourth), "r"(fifth), "r"(sixth),
                       [child] "b"(has_child), [may_continue] "m"(thread.may_continue), [yield] "i"(SYS_sched_yield),
                       [exit] "i"(SYS_exit)
                     : "rcx", "r11", "memory", "cc");
    return number;
}

static int call_in_thread(void *unused) {
    (void)unused;
    while (!thread.may_continue) sched_yield();
    thread.result = system_call(thread.number, thread.arguments);
    /* The kernel updates a restartable sequence's area after a sleep. */
    syscall(SYS_nanosleep, (long[]){0, 100000}, NULL);
    return 0;
}

long in_thread(void) {
    static _Alignas(16) char stack[16 * PAGE];
    thread.id = clone(call_in_thread, stack + sizeof stack, CLONE_VM | CLONE_SIGHAND | CLONE_THREAD, NULL);
    assert(thread.id > 0);
    return thread.id;
}

/* Lets a child thread or process continue, and waits for its exit. */
static void finish(long child) {
    __atomic_store_n(&thread.may_continue, true, __ATOMIC_SEQ_CST);
    waitpid(child, NULL, 0);
    while (syscall(SYS_tgkill, getpid(), child, 0) == 0) sched_yield();
    thread.id = 0, thread.may_continue = false;
}

static long call(long number, const long arguments[6]) {
    if (thread.id) {
        thread.number = number, thread.arguments = arguments;
        finish(thread.id);
        return thread.result;
    }
    long result = system_call(number, arguments);
    if (is_clone(number) && result > 0) finish(result);
    return result;
}

/* How many pages of the buffers are resident during a system call. */
static int resident_pages(void) {
    unsigned char states[ARENA_PAGES];
    int resident = 0, failed = mincore(arena, sizeof states * PAGE, states);
    assert(!failed);
    for (struct buffer *buffer = buffers; buffer < buffers + count; buffer++)
        for (unsigned char *page = page_of(buffer->at); page <= last_page(buffer); page += PAGE)
            resident += states[(page - arena) / PAGE] & 1;
    return resident;
}

/* Returns how many pages have stayed. One attempt is enough, unless the pager is starting or the machine is busy. */
static int await_eviction(int attempts) {
    int resident;
    while ((resident = resident_pages()) > 0 && --attempts > 0) usleep(1000);
    return resident;
}

static void protect(int protection) {
    for (int index = 0; index < count; index++) {
        if (layout == TIGHT) mprotect(last_page(&buffers[index]) + PAGE, PAGE, protection);
        if (layout == index) mprotect(last_page(&buffers[index]), PAGE, protection);
    }
}

/* A hash of the bytes that the call has changed; 0 if there are none. */
static unsigned changes_of(const struct buffer *buffer) {
    unsigned hash = 0;
    for (size_t offset = 0; offset < buffer->len; offset++)
        if (buffer->at[offset] != buffer->before[offset])
            hash = buffer->varies ? 1 : (hash * 31 + offset) * 257 + buffer->at[offset] + 1;
    return hash;
}

void perform(long number, const long arguments[6], long expected) {
    *shared_count = count;
    for (int position = 0; position < 6; position++) name_buffers(arguments[position], "", position);
    for (int index = 0; index < count; index++) memcpy(buffers[index].before, buffers[index].at, buffers[index].len);
    int resident = is_paged ? await_eviction(10) : resident_pages();
    bool has_child = thread.id || is_clone(number);
    protect(PROT_NONE);
    long result = call(number, arguments);
    protect(PROT_READ | PROT_WRITE);
    bool is_expected = expected < 0 ? result == expected : result >= 0;
    printf("run\t%d\t%d\t%ld", is_expected, resident, expected == ANY_RESULT && result > 0 ? 1 : result);
    for (int index = 0; index < count; index++)
        printf("\t%s=%x", buffers[index].path[0] ? buffers[index].path : "indirect", changes_of(&buffers[index]));
    printf("\n");
    if (!is_paged) _exit(0);
    count = 0;
    /* The gate keeps the pins of an exited thread until it reuses the record, so the next case takes other pages. */
    if (!has_child) used_pages = 0;
    alarm(0);
    syscall(SYS_close_range, 3, ~0U, 0);
    if (number == SYS_mlock || number == SYS_mlock2) munlock(arena, ARENA_PAGES * PAGE);
}

/* Returns whether the caller is to perform the case. */
bool begin_case(const char *name, const char *arguments) {
    printf("case\t%s\t%s\t%s\n", name, arguments, requirement);
    if (is_paged) return true;
    for (layout = PLAIN; layout < *shared_count; layout++) {
        int status, child = fork();
        if (child == 0) return true;
        waitpid(child, &status, 0);
        if (status != 0) printf("run\t0\t0\tstatus %d\n", status);
    }
    return false;
}

static void *map(size_t len, int sharing) {
    void *at = mmap(NULL, len, PROT_READ | PROT_WRITE, sharing | MAP_ANONYMOUS, -1, 0);
    assert(at != MAP_FAILED);
    return at;
}

int main(int argument_count, char **arguments) {
    static char line[PAGE];
    assert(argument_count == 3);
    is_paged = strcmp(arguments[1], "paged") == 0, block_device = arguments[2];
    setvbuf(stdout, line, _IOLBF, sizeof line);
    setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
    shared_count = map(PAGE, MAP_SHARED);
    arena = map(ARENA_PAGES * PAGE, MAP_PRIVATE);
    if (is_paged) {
        out(PAGE);
        memset(map(BALLAST_BYTES, MAP_PRIVATE), UNWRITTEN, BALLAST_BYTES);
        await_eviction(10000);
        count = used_pages = 0;
    }
    run_cases();
    return 0;
}
