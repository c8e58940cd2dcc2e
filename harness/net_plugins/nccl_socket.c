/* Exports the Socket transport of NVIDIA's libnccl.so.2 as a plugin, for x86-64.
 *
 * NCCL keeps that table as a local symbol, so the build passes its offset (TABLE) and the library's path (LIBRARY). The
 * transport asks CUDA for the current GPU, and nothing else. So `cudaGetDevice` (GET_DEVICE) is patched to answer 0.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <link.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>

void *ncclNetPlugin_v8[19];

__attribute__((constructor)) static void export_table(void) {
    static const unsigned char answer_zero[] = {0x31, 0xc0, 0x89, 0x07, 0xc3}; /* xor eax, eax; mov [rdi], eax; ret */
    struct link_map *map;
    void *library = dlopen(LIBRARY, RTLD_NOW | RTLD_LOCAL);
    if (!library || dlinfo(library, RTLD_DI_LINKMAP, &map)) return (void)fprintf(stderr, "%s\n", dlerror());
    size_t function = map->l_addr + GET_DEVICE;
    if (mprotect((void *)(function & -4096ul), 8192, PROT_READ | PROT_WRITE | PROT_EXEC)) return perror("mprotect");
    memcpy((void *)function, answer_zero, sizeof answer_zero);
    memcpy(ncclNetPlugin_v8, (void *)(map->l_addr + TABLE), sizeof ncclNetPlugin_v8);
}
