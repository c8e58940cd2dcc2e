/* Things that programs do, one for each argument, in order. Each prints nothing unless it goes wrong. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <locale.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(what) ((what) ? (void)0 : (printf("failed: %s\n", #what), exit(1)))
enum { MIB = 1 << 20, BLOCKS = 48 };
#ifdef THREAD_LOCAL
__thread volatile char scratch[4 * MIB];
#endif
static unsigned *blocks[BLOCKS];

static void grow(void) {
    for (unsigned block = 0, seed = 1; block < BLOCKS; block++) {
        blocks[block] = malloc(MIB);
        for (int word = 0; word < MIB / 4; word++) blocks[block][word] = seed = seed * 1664525 + 1013904223;
    }
}

static void check(void) {
    for (unsigned block = 0, seed = 1; block < BLOCKS; block++)
        for (int word = 0; word < MIB / 4; word++) CHECK(blocks[block][word] == (seed = seed * 1664525 + 1013904223));
}

/* Waits until most blocks are evicted. */
static void shrink(void) {
    for (int resident = BLOCKS; resident > BLOCKS / 2; usleep(10000)) {
        resident = 0;
        for (int block = 0; block < BLOCKS; block++) {
            unsigned char is_resident;
            CHECK(mincore((void *)((size_t)(blocks[block] + 2048) & ~4095ul), 4096, &is_resident) == 0);
            resident += is_resident & 1;
        }
    }
}

static void in_child(void *(*body)(void *), void *argument) {
    int status;
    if (fork() == 0) {
        pthread_t thread;
        pthread_create(&thread, NULL, body, argument);
        pthread_join(thread, &argument);
        _exit(argument != NULL);
    }
    CHECK(wait(&status) > 0 && status == 0);
}

static void *open_file(void *_) { return (void *)(size_t)fclose(fopen("/dev/null", "r")); }
static void *has_sevens(void *at) { return ((char *)at)[MIB / 2] == 7 ? NULL : at; }
static char *map(void) { return mmap(NULL, MIB, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0); }

static void reuse_advised_memory(void) {
    for (int kind = 0; kind < 3; kind++) {
        char *old = map();
        CHECK((kind == 2 ? mlock(old, 65536) : madvise(old, MIB, kind ? MADV_WIPEONFORK : MADV_DONTFORK)) == 0);
        CHECK(munmap(old, MIB) == 0);
        in_child(has_sevens, memset(map(), 7, MIB));
    }
    char *old = aligned_alloc(4096, MIB);
    CHECK(madvise(old, MIB, MADV_DONTFORK) == 0);
    free(old);
    in_child(has_sevens, memset(aligned_alloc(4096, MIB), 7, MIB));
}

/* Finds a free address by mapping and unmapping, and puts memory there. No later mapping may get the same address. */
static void reuse_unmapped_addresses(void) {
    for (int kind = 0; kind < 5; kind++) {
        char *other = mmap(NULL, MIB, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0), *own = map(), *place = map();
        CHECK(munmap(place, MIB) == 0);
        if (kind < 2) CHECK(mmap(place, MIB, PROT_READ | PROT_WRITE, (kind ? MAP_SHARED : MAP_PRIVATE) | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == place);
        else if (kind < 4) CHECK(mremap(kind == 2 ? other : own, MIB, MIB, MREMAP_MAYMOVE | MREMAP_FIXED, place) == place);
        else CHECK(munmap(place, MIB) == 0 && (place = map()) != MAP_FAILED);
        memset(place, 7, MIB);
        for (int later = 0; later < 8; later++) CHECK(map() != place);
        CHECK(!has_sevens(place));
    }
    char *old = memset(map(), 7, MIB), *moved = mremap(old, MIB, MIB, MREMAP_MAYMOVE | MREMAP_DONTUNMAP, NULL);
    CHECK(moved != MAP_FAILED && !has_sevens(moved) && old[MIB / 2] == 0 && map() != old);
}

static void *fill_downwards(void *top) {
    for (volatile char *at = (char *)top - 1; at > (char *)top - 3 * MIB / 2; at -= 4096) *at = 1;
    return NULL;
}

/* A stack grows into addresses that the program has unmapped, but not up to the next mapping. */
static void grow_stack(void) {
    for (int has_neighbour = 0, status; has_neighbour < 2; has_neighbour++) {
        if (fork() == 0) {
            int flags = MAP_PRIVATE | MAP_ANONYMOUS, both = PROT_READ | PROT_WRITE;
            char *top = (char *)mmap(NULL, 4 * MIB, both, flags, -1, 0) + 4 * MIB;
            setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
            CHECK(munmap(top - 4 * MIB, 4 * MIB) == 0);
            CHECK(mmap(top - 4096, 4096, both, flags | MAP_FIXED | MAP_GROWSDOWN, -1, 0) != MAP_FAILED);
            if (has_neighbour) CHECK(mmap(top - 2 * MIB, 4096, both, flags | MAP_FIXED, -1, 0) != MAP_FAILED);
            _exit(fill_downwards(top) != NULL);
        }
        CHECK(wait(&status) > 0 && (has_neighbour ? WIFSIGNALED(status) && WTERMSIG(status) == SIGSEGV : status == 0));
    }
}

/* As a server's master does: the child goes on with the memory, and the parent runs another program. */
static void fork_and_exec(void) {
    int ends[2];
    char none;
    CHECK(pipe2(ends, O_CLOEXEC) == 0);
    if (fork() != 0) CHECK(execlp("perl", "perl", "-e", "wait; exit($? != 0)", NULL) == 0);
    close(ends[1]);
    CHECK(read(ends[0], &none, 1) == 0);
}

static int limit(int resource, rlim_t value) { return setrlimit(resource, &(struct rlimit){value, value}); }

int main(int count, char **words) {
    for (char **word = words + 1; *word; word++) {
#define ON(name) if (strcmp(*word, name) == 0)
        ON("grow") grow();
        ON("check") check();
        ON("shrink") shrink();
        ON("fork-thread") in_child(open_file, NULL);
        ON("fork-exec") fork_and_exec();
        ON("daemon") CHECK(daemon(1, 1) == 0);
        ON("advise") reuse_advised_memory();
        ON("fixed") reuse_unmapped_addresses();
        ON("stack") grow_stack();
        ON("lock-all") CHECK(limit(RLIMIT_MEMLOCK, 65536) == 0 && mlockall(MCL_CURRENT) != 0 && errno == ENOMEM);
        ON("dlopen") CHECK(dlopen("libplug.so", RTLD_NOW | RTLD_DEEPBIND) && dlopen("$ORIGIN/lib/libplug.so", RTLD_NOW | RTLD_DEEPBIND));
        ON("locale") CHECK(setlocale(LC_ALL, "C.UTF-8") && setlocale(LC_ALL, "C"));
        ON("chroot") CHECK(chroot(".") == 0);
        ON("setuid") CHECK(setgid(65534) == 0 && setuid(65534) == 0);
        ON("few-files") limit(RLIMIT_NOFILE, 8);
        ON("few-files-soft") CHECK(setrlimit(RLIMIT_NOFILE, &(struct rlimit){29, 256}) == 0);
        ON("no-threads") CHECK(limit(RLIMIT_NPROC, 0) == 0);
        ON("no-file-size") CHECK(limit(RLIMIT_FSIZE, 0) == 0);
        ON("little-data") CHECK(limit(RLIMIT_DATA, 256 * MIB) == 0);
    }
    puts("right");
}
