/* Fills memory, tells the script to exit, and does something while its pages return. It prints "right" if that has worked. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

enum { MIB = 160, WORDS = MIB << 17 };

static long resident_mib(void) {
    char text[128] = "";
    long pages = 0;
    int file = open("/proc/self/statm", O_RDONLY);
    if (read(file, text, sizeof text - 1) > 0) sscanf(text, "%*d %ld", &pages);
    close(file);
    return pages >> 8;
}

static int forks(void) {
    int status;
    pid_t child = fork();
    if (child == 0) _exit(0);
    return child > 0 && waitpid(child, &status, 0) == child && status == 0;
}

int main(int count, char **words) {
    volatile long *data = malloc(WORDS * sizeof(long));
    int is_right = count == 2;
    for (long at = 0; at < WORDS; at += 64) data[at] = at + 1;
    if (write(open("ready", O_WRONLY), "\n", 1) != 1) return 1;
    if (!strcmp(words[1], "forks")) {
        while (resident_mib() < MIB) is_right &= forks();
        for (int round = 0; round < 20; round++) is_right &= forks();
    }
    while (resident_mib() < MIB / 3) usleep(1000);
    if (!strcmp(words[1], "exits")) {
        /* The output is flushed only at the exit, by whichever thread is the last. */
        puts("right");
        pthread_exit(NULL);
    }
    if (!strcmp(words[1], "unshares")) is_right &= unshare(CLONE_NEWUSER) == 0;
    for (long at = 0; at < WORDS; at += 64) is_right &= data[at] == at + 1;
    puts(is_right ? "right" : "wrong");
}
