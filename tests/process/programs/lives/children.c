/* Every way to start a process, or another program. */
#include "lives.h"
#include <spawn.h>

void report_status(const char *what, int status) { say("%s: status %#x", what, status); }

int wait_for(pid_t child, int options) {
    int status;
    MUST(child > 0);
    while (waitpid(child, &status, options) != child) MUST(errno == EINTR);
    return status;
}

static void fork_in_handler(int number) {
    int error = errno;
    pid_t child = fork();
    if (child == 0) _exit(digest() % 90);
    report_status("child of a signal handler", wait_for(child, 0));
    errno = error;
}

static void fork_orphan(const struct arguments *planned) {
    int ends[2];
    char byte;
    MUST(pipe(ends) == 0);
    pid_t child = fork();
    if (child == 0) {
        MUST(daemon(1, 1) == 0);
        become(planned);
        live();
    }
    close(ends[1]);
    report_status("parent of a daemon", wait_for(child, 0));
    while (read(ends[0], &byte, 1) != 0) MUST(errno == EINTR);
    close(ends[0]);
}

void fork_child(void) {
    struct arguments planned;
    plan_child(&planned);
    int kind = below(12);
    say("fork of kind %d", kind);
    if (kind == 0) return fork_orphan(&planned);
    if (kind == 1) {
        set_handler(SIGUSR2, fork_in_handler, SA_RESETHAND);
        raise(SIGUSR2);
        set_blocked(SIGUSR2, 0);
        return;
    }
    pid_t child = kind == 2 ? vfork() : fork();
    if (child == 0 && kind == 2) _exit(digest() % 90);
    if (child == 0) {
        become(&planned);
        if (kind <= 4) raise(SIGSTOP);
        live();
    }
    if (kind == 3 || kind == 4) {
        report_status("stopped child", wait_for(child, WUNTRACED));
        grow();
        kill(child, kind == 3 ? SIGCONT : SIGKILL);
    }
    for (long count = below(3); count > 0; count--) grow();
    report_status("child", wait_for(child, 0));
}

static char **draw_environment(void) {
    static char *empty[] = {NULL}, *small[] = {"LIFE_EXACT=1", "LIFE_A=it's\n\"odd\"", NULL};
    static char *preloading[] = {"LIFE_EXACT=1", "LD_PRELOAD=libm.so.6", "LIFE_B=", NULL};
    char **choices[] = {environ, environ, empty, small, preloading};
    return PICK(choices);
}

static _Noreturn void execute(int kind, char **words, char **variables) {
    switch (kind) {
    case 0: execv(program, words); break;
    case 1: execvp(program, words); break;
    case 2: execvpe(program, words, variables); break;
    case 3: execl(program, words[0], words[1], words[2], words[3], NULL); break;
    case 4: execlp("env", "env", "-i", "LIFE_EXACT=1", "LIFE_C=3", "LIFE_D=4", words[0], words[1], words[2], words[3], NULL); break;
    case 5: execle(program, words[0], words[1], words[2], words[3], NULL, variables); break;
    case 6: fexecve(open(program, O_RDONLY | O_CLOEXEC), words, variables); break;
    default: execve(program, words, variables);
    }
    fail("exec");
}

void replace_program(struct arguments *with) {
    int kind = below(8);
    execute(kind, with->words, draw_environment());
}

static pid_t spawn(char **words, char **variables) {
    static const short flags[] = {0, POSIX_SPAWN_SETPGROUP, POSIX_SPAWN_SETSIGMASK, POSIX_SPAWN_SETSIGDEF, POSIX_SPAWN_SETSID};
    posix_spawnattr_t attributes;
    sigset_t signals;
    pid_t child;
    sigemptyset(&signals);
    sigaddset(&signals, SIGUSR1);
    posix_spawnattr_init(&attributes);
    posix_spawnattr_setsigmask(&attributes, &signals);
    posix_spawnattr_setsigdefault(&attributes, &signals);
    posix_spawnattr_setflags(&attributes, PICK(flags));
    say("absent program: %d", posix_spawnp(&child, "no such program", NULL, &attributes, words, variables));
    MUST((below(2) ? posix_spawn : posix_spawnp)(&child, program, NULL, &attributes, words, variables) == 0);
    return child;
}

static void use_shell(char **words) {
    char command[4400], line[40] = "";
    snprintf(command, sizeof command, "echo \"$0\" '$#' $#; exec '%s' %s %s %s", words[0], words[1], words[2], words[3]);
    if (below(2)) return report_status("system", system(strstr(command, "exec")));
    FILE *output = popen(command, "r");
    MUST(output != NULL && fscanf(output, "%39[^\n]", line) == 1);
    say("the shell has printed %s", line);
    report_status("popen", pclose(output));
}

void start_program(void) {
    struct arguments planned;
    plan_child(&planned);
    int way = below(5), kind = below(8);
    char **variables = draw_environment();
    say("program by way %d", way);
    if (way == 0) return use_shell(planned.words);
    pid_t child = way == 1 ? spawn(planned.words, variables) : way == 2 ? fork() : vfork();
    if (child == 0) execute(kind, planned.words, variables);
    grow();
    report_status("program", wait_for(child, 0));
}
