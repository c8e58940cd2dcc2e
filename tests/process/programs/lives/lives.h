/* What the parts of the program in main.c share. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define COUNT(array) ((long)(sizeof(array) / sizeof *(array)))
#define PICK(array) ((array)[below(COUNT(array))])
#define MUST(condition) ((condition) ? (void)0 : fail(#condition))

/* The arguments with which the program continues in another process. */
struct arguments {
    char path[64], state[24], *words[5];
};

extern char *program, path[64];
extern int has_timer_thread;

uint64_t draw(void);
long below(long end);
void say(const char *format, ...) __attribute__((format(printf, 1, 2)));
_Noreturn void fail(const char *what);
/* Draws the name and the seed of a child. With `become`, a forked child takes them. */
void plan_child(struct arguments *child);
void become(const struct arguments *child);
int may_have_child(void);
void take_steps(long count);
_Noreturn void live(void);

void grow(void);
uint64_t digest(void);

void run_thread(void);
void toggle_logger(void);
void stop_logger(void);
void add_fork_handlers(void);
void use_plugin(void);
void fork_during_dlopen(void);

void report_status(const char *what, int status);
int wait_for(pid_t child, int options);
void fork_child(void);
void start_program(void);
_Noreturn void replace_program(struct arguments *with);

void change_signals(void);
void send_signal(void);
void interrupt_call(void);
void catch_fault(void);
void set_handler(int number, void (*handler)(int), int flags);
void set_blocked(int number, int is_blocked);

void change_environment(void);
void change_limit(void);
void report_state(void);

void control_job(void);
