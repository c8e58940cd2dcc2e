/* The functions that make their calls without a trap until paging starts. */
#include "cases.h"

#include <netinet/in.h>
#include <sys/stat.h>

/* The functions that programs call which were built before glibc 2.33. */
int __fxstat(int, int, struct stat *), __xstat(int, const char *, struct stat *), __lxstat(int, const char *, struct stat *);

CASE(common_calls_on_files) {
    char folder[] = P_tmpdir "/direct-XXXXXX", text[8] = "", *volatile bad = (char *)16;
    struct stat status;
    int rounds = is_stressed() ? 0 : 100;
    CHECK(mkdtemp(folder) && chdir(folder) == 0 && symlink("file", "link") == 0);
    umask(0);
    for (int round = 0; round < rounds; round++) {
        int file = open("file", O_RDWR | O_CREAT, 0640);
        CHECK(write(file, "text", 4) == 4 && lseek(file, 1, SEEK_SET) == 1 && read(file, text, 7) == 3);
        CHECK(fstat(file, &status) == 0 && stat("link", &status) == 0 && !isatty(file) && close(file) == 0);
        CHECK(__fxstat(1, 2, &status) == 0 && __xstat(1, "link", &status) == 0 && __lxstat(1, "link", &status) == 0);
        getppid();
    }
    int file = openat(AT_FDCWD, "file", O_RDWR | O_CREAT, 0640), terminal = posix_openpt(O_RDWR);
    SHOW(stat("link", &status)), SHOW(status.st_mode), SHOW(lstat("link", &status)), SHOW(status.st_mode);
    SHOW(fstatat(AT_FDCWD, "link", &status, AT_SYMLINK_NOFOLLOW)), SHOW(status.st_size);
    SHOW(__xstat(1, "link", &status)), SHOW(status.st_mode), SHOW(__lxstat(1, "link", &status)), SHOW(status.st_mode);
    SHOW(__fxstat(1, file, &status)), SHOW(status.st_mode), SHOW(outcome(__fxstat(1, -1, &status)));
    SHOW(outcome(__fxstat(7, file, &status))), SHOW(outcome(__xstat(1, "missing", &status)));
    SHOW(lseek(file, 1L << 33, SEEK_SET)), SHOW(outcome(lseek(file, -1, SEEK_SET)));
    SHOW(isatty(terminal)), SHOW(isatty(file) ?: -errno), SHOW(isatty(-1) ?: -errno);
    SHOW(outcome(open("missing", O_RDONLY))), SHOW(outcome(open(bad, O_RDONLY))), SHOW(outcome(close(-1)));
    SHOW(outcome(fstat(AT_FDCWD, &status))), SHOW(outcome(fstat(file, (void *)bad))), SHOW(outcome(write(file, bad, 1)));
    CHECK(unlink("link") == 0 && unlink("file") == 0 && rmdir(folder) == 0);
}

static int ends[2];

static void on_signal(int signal, siginfo_t *info, void *context) { CHECK(write(ends[1], "x", 1) == 1); }

CASE(signal_interrupts_the_read_of_a_single_thread) {
    CHECK(pipe(ends) == 0);
    for (int round = 0; round < 4; round++) {
        int signal = round & 1 ? SIGSYS : SIGUSR1;
        char byte, path[64], text[256] = "";
        handle(signal, on_signal, round & 2 ? SA_RESTART : 0);
        snprintf(path, sizeof path, "/proc/%d/wchan", getpid());
        if (fork() == 0) {
            for (; !strstr(text, "pipe_"); usleep(1000)) {
                int file = open(path, O_RDONLY);
                CHECK(read(file, memset(text, 0, sizeof text), sizeof text - 1) > 0 && close(file) == 0);
            }
            _exit(kill(getppid(), signal));
        }
        long result = outcome(read(ends[0], &byte, 1));
        SHOW(result), SHOW(result < 0 ? read(ends[0], &byte, 1) : 0), wait(0);
    }
}

static void on_cancel(void *unused) { puts("cancelled"), exit(0); }

CASE(single_thread_is_cancelled_in_a_read) {
    int file = open("/dev/zero", O_RDONLY);
    char byte;
    pthread_cleanup_push(on_cancel, 0);
    pthread_cancel(pthread_self());
    CHECK(read(file, &byte, 1) < 0);
    pthread_cleanup_pop(0);
}

static volatile int has_started, clean_ups;
static volatile pid_t closer;

static void count_clean_up(void *unused) { clean_ups++; }

// A compiler's tables cover only the calls of a function that has a clean-up, so the signal must arrive in another one.
__attribute__((noinline)) static void read_forever(int file) {
    char byte;
    pthread_setcanceltype(PTHREAD_CANCEL_ASYNCHRONOUS, 0);
    for (has_started = 1;;) CHECK(read(file, &byte, 1) == 0);
}

static void *read_until_cancelled(void *file) {
    pthread_cleanup_push(count_clean_up, 0);
    read_forever((long)file);
    pthread_cleanup_pop(0);
    return 0;
}

CASE(asynchronous_cancellation_unwinds_a_read) {
    long file = scratch_file(0);
    int rounds = is_stressed() ? 0 : 100;
    for (int round = 0; round < rounds; round++) {
        pthread_t thread;
        has_started = 0;
        CHECK(pthread_create(&thread, 0, read_until_cancelled, (void *)file) == 0);
        do usleep(200); while (!has_started);
        CHECK(pthread_cancel(thread) == 0 && pthread_join(thread, 0) == 0);
    }
    SHOW(rounds - clean_ups);
}

static void *close_socket(void *file) {
    closer = gettid();
    close((long)file);
    pthread_testcancel();
    return 0;
}

CASE(lingering_close_is_cancelled) {
    static char bytes[65536];
    struct sockaddr_in address = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
    socklen_t len = sizeof address;
    long listener = socket(AF_INET, SOCK_STREAM, 0), file = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(bind(listener, &address, len) == 0 && listen(listener, 1) == 0 && getsockname(listener, &address, &len) == 0);
    CHECK(connect(file, &address, len) == 0);
    CHECK(setsockopt(file, SOL_SOCKET, SO_LINGER, &(struct linger){1, 3600}, sizeof(struct linger)) == 0);
    while (send(file, bytes, sizeof bytes, MSG_DONTWAIT) > 0) continue;
    pthread_t thread;
    void *result;
    CHECK(pthread_create(&thread, 0, close_socket, (void *)file) == 0);
    await_call(&closer, SYS_close);
    CHECK(pthread_cancel(thread) == 0 && pthread_join(thread, &result) == 0);
    SHOW(result == PTHREAD_CANCELED);
}

CASE(write_with_a_misaligned_stack) {
    long file = 1, len = 3;
    const char *text = "ok\n";
    __asm__ volatile("mov %%rsp, %%rbx; sub $256, %%rsp; and $-16, %%rsp; push %%rbx; call write@PLT; pop %%rsp"
                     : "+D"(file), "+S"(text), "+d"(len)::"rax", "rbx", "rcx", "r8", "r9", "r10", "r11", "memory");
}

CASE(seek_to_an_offset_that_looks_like_an_error) {
    int file = open("/proc/self/mem", O_RDONLY);
    for (int step = 0; step < 3; step++) SHOW(outcome(lseek(file, -256, SEEK_CUR)));
}
