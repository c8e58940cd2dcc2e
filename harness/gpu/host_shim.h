/* What CUDA C has and C lacks, for `unpack.cu` on a CPU: one thread runs after the other. */
#ifndef WEFT_HOST_SHIM_H
#define WEFT_HOST_SHIM_H
#include <stdint.h>

typedef struct { uint32_t x, y, z, w; } __attribute__((aligned(16))) uint4;
typedef struct { unsigned x, y, z; } dim3;
static _Thread_local dim3 threadIdx, blockIdx, blockDim, gridDim;

#define __global__
#define __device__
#define __forceinline__ inline

static inline uint32_t __funnelshift_r(uint32_t low, uint32_t high, uint32_t bits) {
    return (uint32_t)((((uint64_t)high << 32) | low) >> (bits & 31));
}

static inline uint32_t atomicAdd(uint32_t *at, uint32_t value) {
    uint32_t before = *at;
    *at += value;
    return before;
}

#include UNPACK_TEXT

static inline void run_unpack(const struct weft_fragment *fragments, uint32_t count, uint32_t tiles,
                              const weft_byte *bounce, uint64_t bounce_bytes, weft_byte *target, uint64_t target_bytes,
                              uint32_t *refused, unsigned blocks, unsigned threads) {
    gridDim.x = blocks;
    blockDim.x = threads;
    for (blockIdx.x = 0; blockIdx.x < blocks; blockIdx.x++)
        for (threadIdx.x = 0; threadIdx.x < threads; threadIdx.x++)
            weft_unpack(fragments, count, tiles, bounce, bounce_bytes, target, target_bytes, refused);
}
#endif
