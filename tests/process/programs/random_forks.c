/* random_forks SEED [SCALE]: a tree of processes that map, protect, advise, move, write and read memory at random, and exit or are killed.
 *
 * Each process prints lines that begin with its path in the tree, such as "7.0.2". They depend on the seed alone, not on timing
 * or addresses, so two runs can be compared. "bus" means that a process got SIGBUS, and "killed" that it is about to be killed.
 * The first process maps at least SCALE times 14 MiB. */
#define _GNU_SOURCE
#include <errno.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#define PAGE 4096L
#define WORDS (PAGE / 8)
#define MIB_PAGES 256L
#define PIECES_MAX 96
#define BLOCKS 8
#define DEPTH_MAX 3
#define CHILDREN_MAX 3
#define READ_WRITE (PROT_READ | PROT_WRITE)

/* Pages with equal properties, and therefore in one mapping of the kernel, as mremap requires. */
struct piece {
    char *at;
    long pages;
    int protection, is_kept_from_children;
};

static struct piece pieces[PIECES_MAX];
static struct { char *at; long pages; } blocks[BLOCKS];
static struct { pid_t process; int paused; } children[CHILDREN_MAX];
static int piece_count, child_count, depth, pause_pipe = -1;
static uint64_t state;
static char path[64];
static pid_t named_process;

static uint64_t mix(uint64_t value) {
    value = (value ^ value >> 30) * 0xbf58476d1ce4e5b9;
    value = (value ^ value >> 27) * 0x94d049bb133111eb;
    return value ^ value >> 31;
}

static uint64_t draw(void) { return mix(state += 0x9e3779b97f4a7c15); }
static long below(long end) { return draw() % end; }

/* Uses no heap, which may be lost. */
static void say(const char *format, ...) {
    char line[160];
    va_list values;
    va_start(values, format);
    int length = snprintf(line, sizeof line, "%s ", path);
    length += vsnprintf(line + length, sizeof line - length - 1, format, values);
    va_end(values);
    line[length++] = '\n';
    if (write(1, line, length) != length) _exit(3);
}

/* A child may get SIGBUS before fork has returned. */
static void take_name(void) {
    snprintf(path + strlen(path), 8, ".%d", child_count);
    named_process = getpid();
}

static void on_signal(int number) {
    if (getpid() != named_process) take_name();
    say(number == SIGBUS ? "bus" : number == SIGALRM ? "hangs" : "crashed");
    signal(number, SIG_DFL);
    raise(number);
}

static void expect(int holds, const char *call) {
    if (!holds) say("%s failed with errno %d", call, errno), _exit(2);
}

/* Pages are zeros, compressible or incompressible, so that they are evicted in each of the three ways. */
static void fill(char *at, long pages) {
    int kind = below(8);
    for (long page = 0; page < pages; page++) {
        uint64_t *words = (uint64_t *)(at + page * PAGE), value = draw();
        if (kind < 5) memset(words, kind == 0 ? 0 : (int)value, PAGE);
        else for (long word = 0; word < WORDS; word++) words[word] = value = value * 6364136223846793005 + 1;
    }
}

static uint64_t sum_of(const char *at, long pages, int is_backwards) {
    uint64_t sum = 0;
    for (long index = 0; index < pages; index++) {
        const volatile uint64_t *words = (const uint64_t *)(at + (is_backwards ? pages - 1 - index : index) * PAGE);
        for (long word = 0; word < WORDS; word += 73) sum = mix(sum + words[word] + 1);
    }
    return sum;
}

static void read_piece(struct piece *piece) {
    if (piece->protection == PROT_NONE) expect(!mprotect(piece->at, piece->pages * PAGE, PROT_READ), "mprotect");
    say("read %ld %016lx", piece->pages, sum_of(piece->at, piece->pages, !below(4)));
    if (piece->protection == PROT_NONE) expect(!mprotect(piece->at, piece->pages * PAGE, PROT_NONE), "mprotect");
}

static void read_all(void) {
    for (int index = 0; index < piece_count; index++) read_piece(&pieces[index]);
    for (int index = 0; index < BLOCKS; index++) say("block %016lx", sum_of(blocks[index].at, blocks[index].pages, 0));
}

/* What the kernel allows at an address, without a signal. */
static int protection_of(char *at) {
    int ends[2];
    expect(!pipe(ends), "pipe");
    int found = write(ends[1], at, 1) == 1 ? PROT_READ : 0;
    if (found && read(ends[0], at, 1) == 1) found |= PROT_WRITE;
    close(ends[0]), close(ends[1]);
    return found;
}

static void add(long pages) {
    char *at = mmap(NULL, pages * PAGE, READ_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    expect(at != MAP_FAILED, "mmap");
    pieces[piece_count++] = (struct piece){at, pages, READ_WRITE, 0};
    fill(at, below(5) ? pages : below(pages));
}

static void forget(struct piece *piece) { *piece = pieces[--piece_count]; }

/* A random piece, or a part of one that becomes a piece of its own. */
static struct piece *choose(void) {
    struct piece *piece = &pieces[below(piece_count)];
    for (int side = 0; side < 2; side++) {
        if (piece->pages < 2 || piece_count >= PIECES_MAX - 2 || !below(3)) continue;
        long cut = 1 + below(below(2) ? piece->pages - 1 : piece->pages / 8 + 1);
        if (cut >= piece->pages) continue;
        struct piece *rest = &pieces[piece_count++];
        *rest = *piece;
        rest->pages = cut, piece->pages -= cut;
        if (side) rest->at += piece->pages * PAGE;
        else piece->at += cut * PAGE;
    }
    return piece;
}

static void advise(struct piece *piece) {
    static const int all[] = {MADV_DONTNEED, MADV_FREE, MADV_HUGEPAGE, MADV_NOHUGEPAGE, MADV_WIPEONFORK, MADV_WIPEONFORK,
                              MADV_KEEPONFORK, MADV_DONTFORK, MADV_DONTFORK, MADV_DOFORK, MADV_DONTDUMP, MADV_RANDOM, MADV_WILLNEED};
    int advice = all[below(sizeof all / sizeof *all)];
    if (advice == MADV_FREE && piece->protection != READ_WRITE) return;
    say("madvise %d of %ld gives %d", advice, piece->pages, madvise(piece->at, piece->pages * PAGE, advice));
    /* The content is unspecified until it is written. */
    if (advice == MADV_FREE) fill(piece->at, piece->pages);
    if (advice == MADV_DONTFORK || advice == MADV_DOFORK) piece->is_kept_from_children = advice == MADV_DONTFORK;
}

static void remap(struct piece *piece) {
    struct piece *target = &pieces[below(piece_count)];
    long pages = 1 + below(piece->pages + MIB_PAGES);
    int how = target == piece ? 0 : below(4);
    char *at;
    if (how == 1) {
        at = mremap(piece->at, piece->pages * PAGE, (pages = target->pages) * PAGE, MREMAP_MAYMOVE | MREMAP_FIXED, target->at);
    } else if (how == 2 && piece_count < PIECES_MAX) {
        at = mremap(piece->at, piece->pages * PAGE, (pages = piece->pages) * PAGE, MREMAP_MAYMOVE | MREMAP_DONTUNMAP, NULL);
        pieces[piece_count++] = *piece;
    } else {
        at = mremap(piece->at, piece->pages * PAGE, pages * PAGE, MREMAP_MAYMOVE);
    }
    expect(at != MAP_FAILED, "mremap");
    piece->at = at, piece->pages = pages;
    say("mremap %d to %ld", how, pages);
    read_piece(piece);
    /* A page that is lost would be reported as inaccessible, so it is touched afterwards. */
    int protection = protection_of(at);
    if (protection != piece->protection) read_piece(piece);
    say("protection %d", protection);
    if (how == 1) forget(target);
}

static void reallocate(void) {
    int index = below(BLOCKS);
    long pages = 1 + below(MIB_PAGES), before = blocks[index].pages;
    if (below(2)) free(blocks[index].at), blocks[index].at = NULL, before = 0;
    expect((blocks[index].at = realloc(blocks[index].at, pages * PAGE)) != NULL, "realloc");
    if (pages > before) fill(blocks[index].at + before * PAGE, pages - before);
    blocks[index].pages = pages;
}

/* Changes the address space while the main thread faults and forks. */
static void *disturb(void *unused) {
    for (;; usleep(300)) {
        char *at = mmap(NULL, 80 * PAGE, READ_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        if (at == MAP_FAILED) return unused;
        if (at[40 * PAGE]++) say("new memory is not zero");
        munmap(at, 80 * PAGE);
    }
}

static void end(int how) {
    char byte;
    for (int index = 0; index < child_count; index++) {
        if (children[index].paused < 0) continue;
        if (read(children[index].paused, &byte, 1) < 0) _exit(3);
        kill(children[index].process, SIGKILL);
    }
    if (how == 0) while (wait(NULL) > 0) continue;
    if (how == 1 || pause_pipe >= 0) say("killed");
    else say("exits");
    if (pause_pipe >= 0 && write(pause_pipe, "", 1) == 1) sleep(1);
    if (how == 1 || pause_pipe >= 0) raise(SIGKILL);
    if (how == 2) execl("/bin/true", "true", NULL);
    if (how == 3) _exit(0);
    exit(0);
}

static void run(long steps);

static void branch(void) {
    /* The parent kills one in five children, which tell it through a pipe when they are done. */
    int ends[2] = {-1, -1};
    if (!below(5)) expect(!pipe(ends), "pipe");
    uint64_t seed = draw();
    say("forks");
    pid_t process = fork();
    expect(process >= 0, "fork");
    if (process > 0) {
        close(ends[1]);
        children[child_count].process = process, children[child_count++].paused = ends[0];
        if (!below(6)) end(1 + below(4));
        return;
    }
    take_name();
    close(ends[0]), close(pause_pipe);
    pause_pipe = ends[1], state = seed, child_count = 0, depth++;
    int unmaps = below(2);
    for (int index = piece_count - 1; index >= 0; index--) {
        if (!pieces[index].is_kept_from_children) continue;
        if (unmaps) say("munmap gives %d", munmap(pieces[index].at, pieces[index].pages * PAGE));
        forget(&pieces[index]);
    }
    /* So much new memory evicts most of the child's inherited pages. */
    if (!below(6) && piece_count < PIECES_MAX) add(14 * MIB_PAGES);
    run(below(12));
}

static void run(long steps) {
    pthread_t thread;
    alarm(100);
    if (!below(4)) expect(!pthread_create(&thread, NULL, disturb, NULL), "pthread_create");
    while (steps--) {
        int action = piece_count < 2 ? 0 : below(20);
        struct piece *piece = action ? choose() : NULL;
        long bytes = piece ? piece->pages * PAGE : 0;
        if (action == 0) {
            if (piece_count < PIECES_MAX) add(1 + below(3 * MIB_PAGES));
        } else if (action < 4) {
            if (piece->protection == READ_WRITE) fill(piece->at, piece->pages), say("wrote %ld", piece->pages);
        } else if (action < 6) {
            read_piece(piece);
        } else if (action < 8) {
            piece->protection = (int[]){PROT_NONE, PROT_READ, READ_WRITE}[below(3)];
            say("mprotect %d gives %d", piece->protection, mprotect(piece->at, bytes, piece->protection));
        } else if (action < 13) {
            advise(piece);
        } else if (action < 15) {
            remap(piece);
        } else if (action == 15 && below(2)) {
            say("munmap gives %d", munmap(piece->at, bytes));
            forget(piece);
        } else if (action == 15) {
            expect(mmap(piece->at, bytes, READ_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == piece->at, "mmap");
            piece->protection = READ_WRITE, piece->is_kept_from_children = 0;
        } else if (action == 16) {
            reallocate();
        } else if (depth < DEPTH_MAX && child_count < CHILDREN_MAX - depth) {
            branch();
        }
    }
    if (depth == 0 && child_count == 0) branch();
    read_all();
    end(below(5));
}

int main(int count, char **words) {
    if (count < 2) return 2;
    long seed = atol(words[1]), scale = count > 2 ? atol(words[2]) : 1;
    snprintf(path, sizeof path, "%ld", seed);
    state = mix(seed), named_process = getpid();
    for (int index = 0; index < 3; index++) signal((int[]){SIGBUS, SIGSEGV, SIGALRM}[index], on_signal);
    signal(SIGPIPE, SIG_IGN);
    for (int index = 0; index < BLOCKS; index++) reallocate();
    /* A few seeds are four times as large. */
    for (int index = 0; index < 7; index++) add((seed % 25 ? scale : 4) * (2 * MIB_PAGES + below(2 * MIB_PAGES)));
    run(10 + below(20));
}
