/* The part of CUDA's driver that Weft calls, on a machine without a GPU: load it by WEFT_CUDA_LIBRARY.
 *
 * "Device" memory is host memory behind other addresses, which nothing may touch: a CPU access to a device pointer
 * ends the process with SIGSEGV, and a system call gets EFAULT. Addresses are never reused, so use after free is found.
 * Each stream has a thread, so work without a wait is really late. Kernels are the text of unpack.cu, compiled for this
 * CPU.
 *
 * A wrong call prints a sentence, returns the driver's error, and is counted by `weft_double_faults`. The double is
 * stricter than the driver: copies need pinned host memory, and streams, events and memory need their own device's
 * context.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "host_shim.h"

enum { OK = 0, INVALID_VALUE = 1, OUT_OF_MEMORY = 2, INVALID_DEVICE = 101, INVALID_IMAGE = 200, INVALID_CONTEXT = 201,
       INVALID_HANDLE = 400, NOT_FOUND = 500, NOT_READY = 600, ILLEGAL_ADDRESS = 700 };
enum { DEVICES = 2, DEPTH = 16, ALLOCATIONS_MAX = 1 << 16 };
static const uint64_t ROOM = 1ull << 42, TOTAL = 4ull << 30, GAP = 4096;

struct context { int device; };
/* What another process needs to map an allocation: a file of this one. */
struct shared { char whole[64]; };
struct place { int process, file, device; uint64_t offset, size; };
struct allocation { uint64_t base, size; int device, live; };  /* device -1: pinned host memory */
struct event { struct context *context; uint64_t recorded, passed; int failed, users; };
struct launch { uint64_t fragments; uint32_t count, tiles; uint64_t bounce, bounce_bytes, target, target_bytes, refused;
                unsigned blocks, threads; };
struct work {
    enum { COPY, PEER_COPY, FILL, PASS, WAIT, CALL, LAUNCH } kind;
    uint64_t to, from, size;
    struct event *event;
    void (*function)(void *);
    void *argument;
    struct launch launch;
    struct work *next;
};
struct stream { struct context *context; struct work *first, **last; int failed, ending; pthread_t thread; };

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static struct context contexts[DEVICES] = {{0}, {1}};
static struct stream *defaults[DEVICES];
static struct allocation allocations[ALLOCATIONS_MAX];
static int allocation_count, faults, launches, file;
static uint64_t faces, backs, next[DEVICES], used[DEVICES];
static _Thread_local struct context *stack[DEPTH];
static _Thread_local int depth;

static int wrong(int code, const char *what, ...) {
    va_list rest;
    va_start(rest, what);
    fputs("CUDA double: ", stderr);
    vfprintf(stderr, what, rest);
    fputc('\n', stderr);
    va_end(rest);
    __atomic_add_fetch(&faults, 1, __ATOMIC_SEQ_CST);
    return code;
}

int weft_double_faults(void) { return __atomic_load_n(&faults, __ATOMIC_SEQ_CST); }
/* After a kernel of the program has failed, the driver answers no question about an address. */
static int kernel_failed;
void weft_double_fail_kernel(int failed) { __atomic_store_n(&kernel_failed, failed, __ATOMIC_SEQ_CST); }
/* The GPUs that got a context, as bits. */
static int opened;
int weft_double_opened(void) { return __atomic_load_n(&opened, __ATOMIC_SEQ_CST); }
int weft_double_launches(void) { return __atomic_load_n(&launches, __ATOMIC_SEQ_CST); }
uint64_t weft_double_used(int device) { return __atomic_load_n(&used[device], __ATOMIC_SEQ_CST); }

static struct context *current(void) { return depth ? stack[depth - 1] : 0; }

/* The allocation that holds all of the range. The lock is held. */
static struct allocation *holder(uint64_t at, uint64_t size) {
    for (int i = allocation_count - 1; i >= 0; i--) {
        struct allocation *one = &allocations[i];
        if (at >= one->base && at - one->base <= one->size && size <= one->size - (at - one->base)) return one;
    }
    return 0;
}

static int is_device(uint64_t at) { return faces && at >= faces && at < faces + DEVICES * ROOM; }
static void *place(uint64_t at) { return (void *)(is_device(at) ? at - faces + backs : at); }

/* The bytes behind a device address, for a double of a network card. */
void *weft_double_dma(uint64_t at) { return is_device(at) ? place(at) : 0; }
int weft_double_has_context(void) { return current() != 0; }

static int check(uint64_t at, uint64_t size, const struct context *context, const char *what) {
    pthread_mutex_lock(&lock);
    struct allocation found = {0}, *one = holder(at, size);
    if (one) found = *one;
    pthread_mutex_unlock(&lock);
    if (!one) return wrong(ILLEGAL_ADDRESS, "%s: %llu bytes at %#llx are neither device memory nor pinned", what,
                           (unsigned long long)size, (unsigned long long)at);
    if (!found.live) return wrong(ILLEGAL_ADDRESS, "%s: memory was used after it was freed", what);
    if (context && found.device >= 0 && found.device != context->device)
        return wrong(INVALID_CONTEXT, "%s: memory of device %d in the context of %d", what, found.device, context->device);
    return OK;
}

static int check_launch(const struct launch *launch, const struct context *context) {
    int status = check(launch->fragments, launch->count * 16ull, context, "fragments");
    const struct weft_fragment *fragments = place(launch->fragments);
    for (uint32_t i = 0; !status && i < launch->count; i++) {
        struct weft_fragment one = fragments[i];
        if (one.source + (uint64_t)one.length > launch->bounce_bytes || one.target + one.length > launch->target_bytes) continue;
        status = check(launch->bounce + one.source, one.length, context, "a fragment's source");
        if (!status) status = check(launch->target + one.target, one.length, context, "a fragment's target");
    }
    return status ? status : check(launch->refused, 4, context, "the counter");
}

static int carry_out(struct work *work, const struct context *context) {
    int status = OK;
    switch (work->kind) {
    case PEER_COPY:
        context = 0;  /* fallthrough */
    case COPY:
        if (!(status = check(work->from, work->size, context, "copy from")) &&
            !(status = check(work->to, work->size, context, "copy to")))
            memcpy(place(work->to), place(work->from), work->size);
        return status;
    case FILL:
        if (!(status = check(work->to, work->size, context, "fill"))) memset(place(work->to), (int)work->from, work->size);
        return status;
    case CALL: work->function(work->argument); return OK;
    case LAUNCH: {
        struct launch *it = &work->launch;
        if (!(status = check_launch(it, context)))
            run_unpack(place(it->fragments), it->count, it->tiles, place(it->bounce), it->bounce_bytes, place(it->target),
                       it->target_bytes, place(it->refused), it->blocks, it->threads);
        return status;
    }
    default: return OK;
    }
}

static void leave(struct event *event) { if (--event->users == 0) free(event); }

static void *run_stream(void *argument) {
    struct stream *stream = argument;
    pthread_mutex_lock(&lock);
    for (;;) {
        struct work *work = stream->first;
        if (!work) {
            if (stream->ending) break;
            pthread_cond_wait(&changed, &lock);
            continue;
        }
        if (work->kind == WAIT) {
            while (work->event->passed < work->size) pthread_cond_wait(&changed, &lock);
            leave(work->event);
        } else if (work->kind == PASS) {
            work->event->passed = work->size;
            work->event->failed = stream->failed;
            leave(work->event);
            pthread_cond_broadcast(&changed);
        } else {
            pthread_mutex_unlock(&lock);
            int status = carry_out(work, stream->context);
            pthread_mutex_lock(&lock);
            if (status) stream->failed = status;
        }
        if (!(stream->first = work->next)) stream->last = &stream->first;
        free(work);
    }
    pthread_mutex_unlock(&lock);
    free(stream);
    return 0;
}

static struct stream *open_stream(struct context *context) {
    struct stream *stream = calloc(1, sizeof *stream);
    stream->context = context;
    stream->last = &stream->first;
    pthread_create(&stream->thread, 0, run_stream, stream);
    pthread_detach(stream->thread);
    return stream;
}

/* 0, 1 and 2 are the context's default streams. */
static struct stream *stream_of(void *handle) {
    struct context *context = current();
    if ((uintptr_t)handle > 2 || !context) return handle;
    pthread_mutex_lock(&lock);
    if (!defaults[context->device]) defaults[context->device] = open_stream(context);
    pthread_mutex_unlock(&lock);
    return defaults[context->device];
}

static int submit(void *handle, struct work work, const char *what) {
    struct context *context = current();
    if (!context) return wrong(INVALID_CONTEXT, "%s: no context is current in this thread", what);
    struct stream *stream = stream_of(handle);
    if (stream->context != context) return wrong(INVALID_HANDLE, "%s: the stream belongs to another context", what);
    if (work.event && work.kind == PASS && work.event->context != context)
        return wrong(INVALID_HANDLE, "%s: the event belongs to another context", what);
    struct work *kept = malloc(sizeof *kept);
    *kept = work;
    kept->next = 0;
    pthread_mutex_lock(&lock);
    if (work.event) {
        work.event->users++;
        kept->size = work.kind == PASS ? ++work.event->recorded : work.event->recorded;
    }
    *stream->last = kept;
    stream->last = &kept->next;
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&lock);
    return OK;
}

int cuInit(unsigned flags) {
    if (flags) return INVALID_VALUE;
    pthread_mutex_lock(&lock);
    if (!faces) {
        int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE;
        void *face = mmap(0, DEVICES * ROOM, PROT_NONE, flags, -1, 0);
        file = memfd_create("device memory", MFD_CLOEXEC);
        if (ftruncate(file, (off_t)(DEVICES * ROOM))) abort();
        void *back = mmap(0, DEVICES * ROOM, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_NORESERVE, file, 0);
        if (face == MAP_FAILED || back == MAP_FAILED) abort();
        faces = (uint64_t)face, backs = (uint64_t)back;
    }
    pthread_mutex_unlock(&lock);
    return OK;
}
int cuDriverGetVersion(int *version) { *version = 12040; return OK; }
int cuDeviceGetCount(int *count) { *count = DEVICES; return faces ? OK : 3; }
int cuDeviceGet(int *device, int ordinal) { *device = ordinal; return ordinal >= 0 && ordinal < DEVICES ? OK : INVALID_DEVICE; }
int cuDeviceGetName(char *name, int size, int device) { snprintf(name, (size_t)size, "driver double %d", device); return OK; }
int cuDeviceGetUuid_v2(unsigned char *uuid, int device) {
    for (int i = 0; i < 16; i++) uuid[i] = (unsigned char)(i * 16 + device);
    return OK;
}
int cuDeviceGetAttribute(int *value, int attribute, int device) {
    (void)device;
    *value = attribute == 75 ? 9 : 0;  /* Compute capability 9.0; no GPUDirect. */
    return OK;
}
int cuDevicePrimaryCtxRetain(struct context **context, int device) {
    if (device < 0 || device >= DEVICES) return INVALID_DEVICE;
    *context = &contexts[device];
    __atomic_fetch_or(&opened, 1 << device, __ATOMIC_SEQ_CST);
    return OK;
}
int cuDevicePrimaryCtxRelease_v2(int device) { return device >= 0 && device < DEVICES ? OK : INVALID_DEVICE; }
int cuCtxPushCurrent_v2(struct context *context) {
    if (!context || depth == DEPTH) return wrong(INVALID_CONTEXT, "contexts were pushed and not popped");
    stack[depth++] = context;
    return OK;
}
int cuCtxPopCurrent_v2(struct context **context) {
    if (!depth) return wrong(INVALID_CONTEXT, "no context to pop");
    struct context *top = stack[--depth];
    if (context) *context = top;
    return OK;
}

static int keep(uint64_t base, uint64_t size, int device) {
    if (allocation_count == ALLOCATIONS_MAX) return OUT_OF_MEMORY;
    allocations[allocation_count++] = (struct allocation){base, size, device, 1};
    return OK;
}
int cuMemAlloc_v2(uint64_t *at, size_t size) {
    struct context *context = current();
    if (!context) return wrong(INVALID_CONTEXT, "cuMemAlloc: no context is current in this thread");
    pthread_mutex_lock(&lock);
    int device = context->device, status = size == 0 ? INVALID_VALUE : used[device] + size > TOTAL ? OUT_OF_MEMORY : OK;
    if (!status) {
        *at = faces + (uint64_t)device * ROOM + next[device];
        next[device] += (size + 2 * GAP - 1) / GAP * GAP;
        used[device] += size;
        status = keep(*at, size, device);
    }
    pthread_mutex_unlock(&lock);
    return status;
}
static int release(uint64_t at, int device_memory, const char *what) {
    pthread_mutex_lock(&lock);
    struct allocation *one = holder(at, 1);
    int good = one && one->base == at && one->live && (one->device >= 0) == device_memory;
    if (good) {
        one->live = 0;
        if (device_memory) used[one->device] -= one->size;
        if (one->size >= GAP) madvise(place(at), one->size / GAP * GAP, device_memory ? MADV_REMOVE : MADV_DONTNEED);
    }
    pthread_mutex_unlock(&lock);
    return good ? OK : wrong(INVALID_VALUE, "%s: this memory was freed already, or never allocated", what);
}
int cuMemGetAddressRange_v2(uint64_t *base, size_t *size, uint64_t at) {
    pthread_mutex_lock(&lock);
    struct allocation *one = holder(at, 1);
    if (one) *base = one->base, *size = one->size;
    pthread_mutex_unlock(&lock);
    return one ? OK : NOT_FOUND;
}
int cuIpcGetMemHandle(struct shared *handle, uint64_t at) {
    pthread_mutex_lock(&lock);
    struct allocation *one = holder(at, 1);
    struct place found = {0};
    if (one && one->live && one->device >= 0 && one->base == at)
        found = (struct place){getpid(), file, one->device, at - faces, one->size};
    pthread_mutex_unlock(&lock);
    memcpy(handle, &found, sizeof found);
    return found.process ? OK : INVALID_VALUE;
}
int cuIpcOpenMemHandle_v2(uint64_t *at, struct shared handle, unsigned flags) {
    struct context *context = current();
    struct place theirs;
    memcpy(&theirs, &handle, sizeof theirs);
    if (!context || flags != 1) return wrong(INVALID_CONTEXT, "cuIpcOpenMemHandle: no context, or no peer access asked for");
    if (theirs.process == getpid()) return wrong(INVALID_CONTEXT, "cuIpcOpenMemHandle: the memory is this process's own");
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/fd/%d", theirs.process, theirs.file);
    int opened = open(path, O_RDWR | O_CLOEXEC);
    if (opened < 0) return INVALID_HANDLE;
    pthread_mutex_lock(&lock);
    *at = faces + (uint64_t)context->device * ROOM + next[context->device];
    uint64_t whole = (theirs.size + GAP - 1) / GAP * GAP;
    next[context->device] += whole + GAP;
    int flag = MAP_SHARED | MAP_FIXED;
    void *mapped = mmap(place(*at), whole, PROT_READ | PROT_WRITE, flag, opened, (off_t)theirs.offset);
    int status = mapped == MAP_FAILED ? OUT_OF_MEMORY : keep(*at, theirs.size, context->device);
    pthread_mutex_unlock(&lock);
    close(opened);
    return status;
}
int cuIpcCloseMemHandle(uint64_t at) {
    pthread_mutex_lock(&lock);
    struct allocation *one = holder(at, 1);
    int good = one && one->live && one->base == at;
    if (good) {
        one->live = 0;
        uint64_t whole = (one->size + GAP - 1) / GAP * GAP;
        mmap(place(at), whole, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED, file, (off_t)(at - faces));
    }
    pthread_mutex_unlock(&lock);
    return good ? OK : wrong(INVALID_VALUE, "cuIpcCloseMemHandle: this memory is not open");
}
int cuMemFree_v2(uint64_t at) { return release(at, 1, "cuMemFree"); }
int cuMemHostAlloc(void **at, size_t size, unsigned flags) {
    (void)flags;
    if (!current()) return wrong(INVALID_CONTEXT, "cuMemHostAlloc: no context is current in this thread");
    if (posix_memalign(at, 4096, size)) return OUT_OF_MEMORY;
    pthread_mutex_lock(&lock);
    int status = keep((uint64_t)*at, size, -1);
    pthread_mutex_unlock(&lock);
    return status;
}
int cuMemFreeHost(void *at) { return release((uint64_t)at, 0, "cuMemFreeHost"); }
int cuMemHostGetDevicePointer_v2(uint64_t *device, void *host, unsigned flags) {
    (void)flags;
    *device = (uint64_t)host;
    return OK;
}
int cuPointerGetAttribute(void *into, int attribute, uint64_t at) {
    if (__atomic_load_n(&kernel_failed, __ATOMIC_SEQ_CST)) return ILLEGAL_ADDRESS;
    pthread_mutex_lock(&lock);
    struct allocation *one = holder(at, 1);
    int device = one && one->live ? one->device : -2;
    pthread_mutex_unlock(&lock);
    if (device == -2) return INVALID_VALUE;
    if (attribute == 2) *(unsigned *)into = device < 0 ? 1 : 2;
    else if (attribute == 9) *(int *)into = device < 0 ? 0 : device;
    else return INVALID_VALUE;
    return OK;
}

static int copy(uint64_t to, uint64_t from, size_t size, void *stream, const char *what) {
    struct context *context = current();
    if (!context) return wrong(INVALID_CONTEXT, "%s: no context is current in this thread", what);
    int status = check(from, size, context, what);
    if (!status) status = check(to, size, context, what);
    return status ? status : submit(stream, (struct work){.kind = COPY, .to = to, .from = from, .size = size}, what);
}
int cuMemcpyHtoDAsync_v2(uint64_t to, const void *from, size_t size, void *stream) {
    if (!is_device(to)) return wrong(INVALID_VALUE, "cuMemcpyHtoD: the target is not device memory");
    return copy(to, (uint64_t)from, size, stream, "cuMemcpyHtoDAsync");
}
int cuMemcpyDtoHAsync_v2(void *to, uint64_t from, size_t size, void *stream) {
    if (!is_device(from)) return wrong(INVALID_VALUE, "cuMemcpyDtoH: the source is not device memory");
    return copy((uint64_t)to, from, size, stream, "cuMemcpyDtoHAsync");
}
int cuMemcpyAsync(uint64_t to, uint64_t from, size_t size, void *stream) {
    int status = check(from, size, 0, "cuMemcpyAsync from");
    if (!status) status = check(to, size, 0, "cuMemcpyAsync to");
    struct work work = {.kind = PEER_COPY, .to = to, .from = from, .size = size};
    return status ? status : submit(stream, work, "cuMemcpyAsync");
}
int cuMemsetD8Async(uint64_t at, unsigned char value, size_t size, void *stream) {
    return submit(stream, (struct work){.kind = FILL, .to = at, .from = value, .size = size}, "cuMemsetD8Async");
}

int cuStreamCreate(struct stream **stream, unsigned flags) {
    (void)flags;
    if (!current()) return wrong(INVALID_CONTEXT, "cuStreamCreate: no context is current in this thread");
    *stream = open_stream(current());
    return OK;
}
int cuStreamCreateWithPriority(struct stream **stream, unsigned flags, int priority) {
    (void)priority;
    return cuStreamCreate(stream, flags);
}
int cuStreamDestroy_v2(struct stream *stream) {
    pthread_mutex_lock(&lock);
    stream->ending = 1;
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&lock);
    return OK;
}
int cuLaunchHostFunc(void *stream, void (*function)(void *), void *argument) {
    return submit(stream, (struct work){.kind = CALL, .function = function, .argument = argument}, "cuLaunchHostFunc");
}
int cuEventCreate(struct event **event, unsigned flags) {
    (void)flags;
    if (!current()) return wrong(INVALID_CONTEXT, "cuEventCreate: no context is current in this thread");
    *event = calloc(1, sizeof **event);
    (*event)->context = current();
    (*event)->users = 1;
    return OK;
}
int cuEventRecord(struct event *event, void *stream) {
    return submit(stream, (struct work){.kind = PASS, .event = event}, "cuEventRecord");
}
int cuStreamWaitEvent(void *stream, struct event *event, unsigned flags) {
    (void)flags;
    return submit(stream, (struct work){.kind = WAIT, .event = event}, "cuStreamWaitEvent");
}
int cuEventQuery(struct event *event) {
    pthread_mutex_lock(&lock);
    int status = event->passed < event->recorded ? NOT_READY : event->failed;
    pthread_mutex_unlock(&lock);
    return status;
}
int cuEventSynchronize(struct event *event) {
    pthread_mutex_lock(&lock);
    while (event->passed < event->recorded) pthread_cond_wait(&changed, &lock);
    int status = event->failed;
    pthread_mutex_unlock(&lock);
    return status;
}
int cuEventDestroy_v2(struct event *event) {
    pthread_mutex_lock(&lock);
    leave(event);
    pthread_mutex_unlock(&lock);
    return OK;
}

/* An image for a GPU is an ELF file or PTX; this CPU runs the same text, compiled with this library. */
int cuModuleLoadData(void **module, const void *image) {
    if (memcmp(image, "\177ELF", 4) && !strstr(image, ".entry weft_unpack("))
        return wrong(INVALID_IMAGE, "cuModuleLoadData: this is neither a cubin nor the kernel's PTX");
    *module = &faults;
    return current() ? OK : wrong(INVALID_CONTEXT, "cuModuleLoadData: no context is current in this thread");
}
int cuModuleGetFunction(void **function, void *module, const char *name) {
    *function = module;
    return strcmp(name, "weft_unpack") ? NOT_FOUND : OK;
}
int cuLaunchKernel(void *function, unsigned gx, unsigned gy, unsigned gz, unsigned bx, unsigned by, unsigned bz,
                   unsigned shared, void *stream, void **arguments, void **extra) {
    if (function != &faults || gy != 1 || gz != 1 || by != 1 || bz != 1 || shared || extra || bx % 32 || !gx)
        return wrong(INVALID_VALUE, "cuLaunchKernel: these are not a launch of weft_unpack");
    __atomic_add_fetch(&launches, 1, __ATOMIC_SEQ_CST);
    struct launch launch = {.blocks = gx, .threads = bx};
    memcpy(&launch.fragments, arguments[0], 8);
    memcpy(&launch.count, arguments[1], 4);
    memcpy(&launch.tiles, arguments[2], 4);
    memcpy(&launch.bounce, arguments[3], 8);
    memcpy(&launch.bounce_bytes, arguments[4], 8);
    memcpy(&launch.target, arguments[5], 8);
    memcpy(&launch.target_bytes, arguments[6], 8);
    memcpy(&launch.refused, arguments[7], 8);
    return submit(stream, (struct work){.kind = LAUNCH, .launch = launch}, "cuLaunchKernel");
}
int cuGetErrorName(int status, const char **name) {
    *name = status == NOT_READY ? "CUDA_ERROR_NOT_READY" : status == ILLEGAL_ADDRESS ? "CUDA_ERROR_ILLEGAL_ADDRESS"
          : status == OUT_OF_MEMORY ? "CUDA_ERROR_OUT_OF_MEMORY" : status == INVALID_CONTEXT ? "CUDA_ERROR_INVALID_CONTEXT"
          : "CUDA_ERROR_INVALID_VALUE";
    return OK;
}

/* NVML, by which a node reads free memory: WEFT_NVML_LIBRARY. */
int nvmlInit_v2(void) { return cuInit(0); }
int nvmlDeviceGetCount_v2(unsigned *count) { *count = DEVICES; return OK; }
int nvmlDeviceGetHandleByIndex_v2(unsigned number, void **device) {
    *device = &contexts[number];
    return OK;
}
int nvmlDeviceGetName(struct context *device, char *name, unsigned size) { return cuDeviceGetName(name, (int)size, device->device); }
int nvmlDeviceGetUUID(struct context *device, char *uuid, unsigned size) {
    snprintf(uuid, size, "GPU-0000000%d-aaaa-bbbb-cccc-000000000000", device->device);
    return OK;
}
int nvmlDeviceGetMemoryInfo(struct context *device, uint64_t *memory) {
    memory[0] = TOTAL, memory[1] = TOTAL - used[device->device], memory[2] = used[device->device];
    return OK;
}
