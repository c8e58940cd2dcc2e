/* A shell with job control: a child with its own terminal, which stops, continues and interrupts a job. */
#include "lives.h"
#include <sys/ioctl.h>

static int keyboard, terminal, ready[2];

static void suspend(int number) {
    say("cleans up %016lx", digest());
    raise(SIGSTOP);
}

static void type(const char *keys) { MUST(write(keyboard, keys, strlen(keys)) > 0); }

static void await_job(void) {
    char byte;
    MUST(read(ready[0], &byte, 1) == 1);
}

static _Noreturn void run_job(int cleans_up) {
    char line[8];
    MUST(setpgid(0, 0) == 0 && tcsetpgrp(terminal, getpid()) == 0);
    set_handler(SIGTSTP, cleans_up ? suspend : SIG_DFL, SA_RESTART);
    grow();
    for (;;) {
        MUST(write(ready[1], "r", 1) == 1);
        say("has read %ld bytes, %016lx", read(terminal, line, sizeof line), digest());
    }
}

static _Noreturn void run_shell(void) {
    static const int used[] = {SIGINT, SIGQUIT, SIGHUP, SIGTSTP, SIGTTIN, SIGCONT};
    /* This also discards those that are pending. */
    for (int index = 0; index < COUNT(used); index++)
        set_handler(used[index], SIG_IGN, 0), set_handler(used[index], SIG_DFL, 0), set_blocked(used[index], 0);
    set_handler(SIGTTOU, SIG_IGN, 0);
    MUST(setsid() > 0 && (keyboard = posix_openpt(O_RDWR | O_NOCTTY)) >= 0 && unlockpt(keyboard) == 0 && pipe(ready) == 0);
    MUST((terminal = open(ptsname(keyboard), O_RDWR)) >= 0 && ioctl(terminal, TIOCSCTTY, 0) == 0);
    struct arguments planned;
    plan_child(&planned);
    int cleans_up = below(2);
    pid_t job = fork();
    if (job == 0) become(&planned), run_job(cleans_up);
    await_job();
    for (long round = below(3); round > 0; round--) {
        type("\x1a");
        report_status("after Ctrl-Z", wait_for(job, WUNTRACED));
        grow();
        if (below(2)) {
            MUST(tcsetpgrp(terminal, getpid()) == 0 && kill(-job, SIGCONT) == 0);
            report_status("in the background", wait_for(job, WUNTRACED));
        }
        MUST(tcsetpgrp(terminal, job) == 0 && kill(-job, SIGCONT) == 0);
        type("fg\n");
        await_job();
    }
    type(below(2) ? "\x03" : "\x1c");
    report_status("after the interrupt", wait_for(job, 0));
    _exit(0);
}

void control_job(void) {
    struct arguments planned;
    plan_child(&planned);
    pid_t shell = fork();
    if (shell == 0) become(&planned), run_shell();
    report_status("shell", wait_for(shell, 0));
}
