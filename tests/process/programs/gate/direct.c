/* The functions that make their calls without a trap until paging starts. */
#include "cases.h"

#include <sys/stat.h>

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
        getppid();
    }
    int file = openat(AT_FDCWD, "file", O_RDWR | O_CREAT, 0640), terminal = posix_openpt(O_RDWR);
    SHOW(stat("link", &status)), SHOW(status.st_mode), SHOW(lstat("link", &status)), SHOW(status.st_mode);
    SHOW(fstatat(AT_FDCWD, "link", &status, AT_SYMLINK_NOFOLLOW)), SHOW(status.st_size);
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
