/* The logger that a plugin gets in `init`. It is variadic, and stable Rust cannot define such a function. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

enum { LEVEL_WARN = 2 };

static _Thread_local char warning[512];

/* Keeps the first warning of a call, which names the cause. Prints every message if NCCL_DEBUG is set. */
void weft_plugin_log(int level, unsigned long flags, const char *file, int line, const char *format, ...) {
    (void)flags;
    va_list arguments;
    if (level == LEVEL_WARN && !warning[0]) {
        va_start(arguments, format);
        vsnprintf(warning, sizeof warning, format, arguments);
        va_end(arguments);
    }
    if (getenv("NCCL_DEBUG")) {
        char message[1024];
        va_start(arguments, format);
        vsnprintf(message, sizeof message, format, arguments);
        va_end(arguments);
        fprintf(stderr, "weft: network plugin: %s:%d: %s\n", file ? file : "", line, message);
    }
}

/* This thread's warning, or an empty string. The caller clears it. */
char *weft_plugin_warning(void) { return warning; }
