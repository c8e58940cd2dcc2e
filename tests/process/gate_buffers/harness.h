/* The vocabulary of `cases.c`. Every argument of a case is a `long`, also the address of a buffer. */

#include <stdbool.h>
#include <stddef.h>

#define PAGE 4096

/* A call that succeeds, one whose result varies between runs, and one that fails after it has used its buffers. */
#define OK(name, ...) CASE(#name, #__VA_ARGS__, SYS_##name, 0, __VA_ARGS__)
#define ANY(name, ...) CASE(#name, #__VA_ARGS__, SYS_##name, ANY_RESULT, __VA_ARGS__)
#define FAILS(error, name, ...) CASE(#name, #__VA_ARGS__, SYS_##name, -error, __VA_ARGS__)
/* The cases of the next statement are skipped on a machine where they do not give the expected result natively. */
#define NEEDS(what) for (requirement = what; *requirement; requirement = "")

#define ANY_RESULT 1
#define CASE(name, text, number, expected, ...) \
    (begin_case(name, text) ? perform(number, (long[6]){__VA_ARGS__}, expected) : (void)0)

/* Buffers. The size of each is exactly what the kernel touches, and its last byte is the first of a page. */
long bytes(const void *content, size_t len);
long text(const char *content);
long zeros(size_t len);
long out(size_t len);
#define VALUE(type, ...) bytes(&(type){__VA_ARGS__}, sizeof((type){__VA_ARGS__}))
#define WORDS(...) VALUE(long[], __VA_ARGS__)
#define INTS(...) VALUE(int[], __VA_ARGS__)
/* A buffer that begins a page, for memory that must be aligned. */
long aligned(const void *content, size_t len);
/* One byte that ends a page. */
long unaligned_byte(void);
/* Marks a buffer whose output differs between runs. Only whether it has changed is compared. */
long varying(long buffer);

/* Has a new thread make the call and exit, for memory that the kernel touches later. Returns the thread's id. */
long in_thread(void);

extern const char *requirement;
/* The path of a block device that the test has made; empty without one. */
extern const char *block_device;

bool begin_case(const char *name, const char *arguments);
void perform(long number, const long arguments[6], long expected);
void run_cases(void);
