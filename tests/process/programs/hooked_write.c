/* `write` is hooked in this program's own slot, or with -DLIBRARY by a wrapper that is exported only under a version. */
#define _GNU_SOURCE
#include <link.h>
#include <pthread.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t hook(int file, const void *bytes, size_t len) {
    return len == 6 && file == 1 ? syscall(SYS_write, 1, "hooked\n", 7) : syscall(SYS_write, file, bytes, len);
}

#ifdef LIBRARY
__asm__(".symver hook, write@GLIBC_2.2.5");
#else
extern char __ehdr_start[];

static void *entry(long tag) {
    ElfW(Dyn) *found = _DYNAMIC;
    while (found->d_tag != tag) found++;
    return (void *)found->d_un.d_ptr;
}

static void *nothing(void *unused) { return unused; }

int main(int count, char **arguments) {
    ElfW(Rela) *slot = entry(DT_JMPREL);
    ElfW(Sym) *symbols = entry(DT_SYMTAB);
    while (strcmp((char *)entry(DT_STRTAB) + symbols[ELF64_R_SYM(slot->r_info)].st_name, "write") != 0) slot++;
    if (count > 1) *(void **)(__ehdr_start + slot->r_offset) = hook;
    pthread_t thread;
    // A second thread arms the gate.
    return pthread_create(&thread, 0, nothing, 0) || pthread_join(thread, 0) || write(1, "plain\n", 6) < 0;
}
#endif
