/* plugin BYTES TRANSFERS WINDOW: one process reads from another through the plugin in WEFT_NET_PLUGIN (ABI 8).
 *
 * It cycles through WINDOW buffers of BYTES, which the plugin accesses directly, in pieces of 512 KiB with 8 in flight.
 * With a WINDOW of 1, each transfer starts with a request of 8 bytes. Otherwise the sender never waits for one. */
#include "floor.h"
#include <dlfcn.h>

enum { INIT = 1, LISTEN = 4, CONNECT, ACCEPT, REGISTER, SEND = 10, RECEIVE, TEST = 13 };
enum { PIECE = 512 << 10, DEPTH = 8, HOST = 1 };
#define CALL(entry, types, ...) do { if (((int (*) types)table[entry])(__VA_ARGS__)) DIE(#entry); } while (0)

struct pipe { void *connection, *registration; int sends; };
static void **table;

static void ignore(void) {}

static void *post(struct pipe *pipe, char *data, int size) {
    void *request = 0;
    for (int tag = 0; !request;) {
        if (pipe->sends) CALL(SEND, (void *, void *, int, int, void *, void *), pipe->connection, data, size, tag, pipe->registration, &request);
        else CALL(RECEIVE, (void *, int, void *, void *, void *, void *, void *), pipe->connection, 1, &data, &size, &tag, &pipe->registration, &request);
    }
    return request;
}

static void await(void *request) {
    for (int done = 0, size;; sched_yield()) {
        CALL(TEST, (void *, int *, int *), request, &done, &size);
        if (done) return;
    }
}

static void stream(struct pipe *pipe, char *memory, size_t memory_bytes, size_t pieces) {
    void *requests[DEPTH];
    for (size_t i = 0; i < pieces + DEPTH; i++) {
        if (i >= DEPTH) await(requests[i % DEPTH]);
        if (i < pieces) requests[i % DEPTH] = post(pipe, memory + i * PIECE % memory_bytes, PIECE);
    }
}

int main(int count, char **arguments) {
    int pair[2];
    if (count != 4 || socketpair(AF_UNIX, SOCK_SEQPACKET, 0, pair)) DIE("usage");
    size_t bytes = strtoul(arguments[1], 0, 10), transfers = strtoul(arguments[2], 0, 10), window = strtoul(arguments[3], 0, 10);
    int is_owner = fork() == 0;
    alarm(50);
    void *library = dlopen(getenv("WEFT_NET_PLUGIN"), RTLD_NOW), *listener, *device = 0;
    if (!library || !(table = dlsym(library, "ncclNetPlugin_v8"))) DIE(dlerror());
    _Alignas(16) char handle[128] = {0};
    struct pipe out = {.sends = 1}, in = {0};
    CALL(INIT, (void (*)(void)), ignore);
    CALL(LISTEN, (int, void *, void *), 0, handle, &listener);
    if (write(pair[is_owner], handle, 128) != 128 || read(pair[is_owner], handle, 128) != 128) DIE("exchanging handles");
    while (!out.connection || !in.connection) {
        if (!out.connection) CALL(CONNECT, (int, void *, void *, void *), 0, handle, &out.connection, &device);
        if (!in.connection) CALL(ACCEPT, (void *, void *, void *), listener, &in.connection, &device);
    }
    char *memory = touched(window * bytes), *word = touched(PAGE);
    struct pipe *payload = is_owner ? &out : &in, *requests = is_owner ? &in : &out;
    CALL(REGISTER, (void *, void *, size_t, int, void *), payload->connection, memory, window * bytes, HOST, &payload->registration);
    CALL(REGISTER, (void *, void *, size_t, int, void *), requests->connection, word, PAGE, HOST, &requests->registration);
    uint64_t began = 0;
    /* The first pass warms up. */
    for (int pass = 0; pass < 2; pass++) {
        size_t rounds = window == 1 ? transfers : 1;
        began = now_ns();
        for (size_t round = 0; round < rounds; round++) {
            await(post(requests, word, 8));
            stream(payload, memory, window * bytes, transfers / rounds * bytes / PIECE);
        }
    }
    if (is_owner) return read(pair[1], handle, 1) != 1;
    printf("{\"gb_per_s\": %f}\n", (double)(transfers * bytes) / (double)(now_ns() - began));
    return write(pair[0], handle, 1) != 1 || wait(0) < 0;
}
