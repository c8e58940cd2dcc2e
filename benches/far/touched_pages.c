/* A plugin for qemu-user: writes the number of each page that the program touches, in order, as 64 bits.
 *
 * A page that was written less than RECENT entries ago is left out, so that a loop over a few pages is one entry each.
 * Debian's packages have no header for plugins: these are the declarations of version 1 that are used here. */
#include <inttypes.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { RECENT = 64, SLOTS = 4096, PAGE_SHIFT = 12, NO_REGISTERS = 0, READS_AND_WRITES = 3 };

struct qemu_plugin_tb;
struct qemu_plugin_insn;
typedef void on_block(uint64_t id, struct qemu_plugin_tb *block);
typedef void on_access(unsigned cpu, uint32_t info, uint64_t address, void *data);
typedef void on_exit_of(uint64_t id, void *data);
void qemu_plugin_register_vcpu_tb_trans_cb(uint64_t id, on_block *call);
void qemu_plugin_register_vcpu_mem_cb(struct qemu_plugin_insn *, on_access *call, int flags, int kinds, void *data);
void qemu_plugin_register_atexit_cb(uint64_t id, on_exit_of *call, void *data);
size_t qemu_plugin_tb_n_insns(const struct qemu_plugin_tb *block);
struct qemu_plugin_insn *qemu_plugin_tb_get_insn(const struct qemu_plugin_tb *block, size_t index);

__attribute__((visibility("default"))) int qemu_plugin_version = 1;

static FILE *pages;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static uint64_t count;
/* Each page with the count at which it was written, in the slot that its number gives. */
static struct { uint64_t page, at; } written[SLOTS];

static void touched(unsigned cpu, uint32_t info, uint64_t address, void *data) {
    (void)cpu, (void)info, (void)data;
    uint64_t page = address >> PAGE_SHIFT;
    unsigned slot = page % SLOTS;
    if (written[slot].page == page && count - written[slot].at < RECENT) return;
    pthread_mutex_lock(&lock);
    written[slot].page = page;
    written[slot].at = ++count;
    fwrite(&page, sizeof page, 1, pages);
    pthread_mutex_unlock(&lock);
}

static void translated(uint64_t id, struct qemu_plugin_tb *block) {
    (void)id;
    for (size_t i = 0; i < qemu_plugin_tb_n_insns(block); i++)
        qemu_plugin_register_vcpu_mem_cb(qemu_plugin_tb_get_insn(block, i), touched, NO_REGISTERS, READS_AND_WRITES, NULL);
}

static void ended(uint64_t id, void *data) {
    (void)id, (void)data;
    fclose(pages);
}

/* The argument is pages=PATH. */
__attribute__((visibility("default"))) int qemu_plugin_install(uint64_t id, const void *info, int argc, char **argv) {
    (void)info;
    if (argc != 1 || strncmp(argv[0], "pages=", 6) || !(pages = fopen(argv[0] + 6, "w"))) {
        fprintf(stderr, "touched_pages: give pages=PATH of a file that can be written\n");
        return -1;
    }
    qemu_plugin_register_vcpu_tb_trans_cb(id, translated);
    qemu_plugin_register_atexit_cb(id, ended, NULL);
    return 0;
}
