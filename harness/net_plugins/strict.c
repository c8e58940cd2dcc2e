/* A network plugin over loopback sockets and the CUDA double, which aborts when its caller breaks a rule.
 *
 * By default it has the ABI (7) and the restrictions of Google's TCPX plugin. It takes only page-aligned GPU memory,
 * reports no sizes, scatters what it receives over a bounce buffer, and overwrites that in `irecvConsumed`.
 * Its first `accept` starts work that uses the listener until an `accept` returns a connection or an error.
 * With DIRECT it resembles aws-ofi-nccl (ABI 8): it also takes host memory, a receive into GPU memory is visible only
 * after `iflush`, and a receive from a dead peer stays pending. Closing a connection with pending requests breaks
 * all connections and listeners that its thread has made.
 *
 * Every call that achieves something is a step. `strict_arm` makes one step fail, hang, or signal the process.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#ifndef DIRECT
#define DIRECT 0
#endif

enum { OK, SYSTEM_ERROR = 2, HOST = 1, GPU = 2, WARN = 2 };
enum { REQUESTS = 16, FRAGMENTS = 2048, PAGE = 4096, BOUNCE_EACH = 2 << 20 };
enum action { FAIL, HANG, KILL, STOP, BEYOND_BOUNCE, OVERLAP, TOO_FEW, TOO_MANY, OTHER_BYTES };

struct fragment { uint32_t source, length; uint64_t target; };
struct lists { struct fragment fragments[REQUESTS][FRAGMENTS]; uint64_t counts[REQUESTS]; };
struct description { struct lists *lists; uint64_t bounce, head; };
struct device_handle { int type, version; uint64_t description; size_t size; int needs_progress; };
struct properties {
    const char *name, *pci_path;
    uint64_t guid;
    int memory_kinds;
#if DIRECT
    int registration_is_global;
#endif
    int speed, port;
    float latency;
    int connections_max, receives_max, device_type, device_version;
};
struct handle { struct sockaddr_in address; int attempts, has_ended; struct handle *self; };
struct registration { struct connection *connection; char *base; size_t size; int kind; };
/* A receive collects its size and its payload in `frame`. */
struct request { struct connection *connection; char *data, *frame; uint32_t size; size_t moved; int kind; };
struct connection {
    int socket, sends, registrations, is_accepting, has_accepted;
    pthread_t thread;
    unsigned seed, endpoint;
    uint64_t posted, done, consumed, description;
    struct request requests[REQUESTS], flush;
    struct description unpack;
};

static void (*logger)(int, unsigned long, const char *, int, const char *, ...);
static char *(*dma)(uint64_t);
static int (*has_context)(void), (*allocate)(uint64_t *, size_t), (*release)(uint64_t);
static atomic_int open_objects, tests, countdown = -1, armed, fired, hangs, holds_accepts, holds_steps;
/* Numbers this thread's libfabric endpoint. */
static _Thread_local unsigned endpoint;

/* The step after `skipped` more takes the action. A damaged delivery counts only deliveries. */
void strict_arm(int skipped, int action) {
    fired = 0;
    armed = action;
    hangs = 1;
    countdown = skipped;
}
/* Ends a hang, and returns whether the action was taken. */
int strict_disarm(void) {
    countdown = -1;
    hangs = holds_accepts = holds_steps = 0;
    return fired;
}
/* Until `strict_disarm`, no `accept` finishes. Google's takes 5 s. */
void strict_hold_accepts(void) { holds_accepts = 1; }
/* Until `strict_disarm`, the steps of all threads hang. */
void strict_hold_steps(void) { holds_steps = 1; }
int strict_fired(void) { return fired; }
/* Listeners, connections and registrations. */
int strict_open_objects(void) { return open_objects; }
int strict_tests(void) { return tests; }

static void require(int holds, const char *rule) {
    if (!holds) fprintf(stderr, "strict plugin: %s\n", rule), abort();
}

static int failure(const char *what) { return logger(WARN, 0, __FILE__, __LINE__, "strict: %s", what), SYSTEM_ERROR; }

static int is_due(void) {
    for (int left = countdown; left >= 0;)
        if (atomic_compare_exchange_weak(&countdown, &left, left - 1)) return left == 0;
    return 0;
}

/* Returns whether this step fails. */
static int step(void) {
    require(DIRECT || has_context(), "the GPU's context must be current");
    while (holds_steps) usleep(1000);
    if (armed > STOP || !is_due()) return 0;
    int action = armed;
    fired = 1;
    if (action == KILL || action == STOP) kill(getpid(), action == KILL ? SIGKILL : SIGSTOP);
    while (action == HANG && hangs) usleep(1000);
    return action == FAIL;
}
#define STEP() if (step()) return failure("injected fault")
#define ACTIVE(connection) if ((connection)->endpoint != endpoint) return failure("the endpoint is inactive")

static void own(struct connection *connection) {
    require(pthread_equal(connection->thread, pthread_self()), "a connection belongs to one thread");
}

static int init(void *log) {
    require(!logger, "init must be called once");
    require(DIRECT || getenv("NCCL_DYNAMIC_CHUNK_SIZE"), "NCCL_DYNAMIC_CHUNK_SIZE must be set");
    logger = log;
    const char *path = getenv("WEFT_CUDA_LIBRARY");
    void *cuda = path ? dlopen(path, RTLD_NOW) : 0;
    if (!cuda || !(dma = dlsym(cuda, "weft_double_dma"))) return failure("the CUDA double is missing");
    has_context = dlsym(cuda, "weft_double_has_context");
    allocate = dlsym(cuda, "cuMemAlloc_v2"), release = dlsym(cuda, "cuMemFree_v2");
    return OK;
}

static int devices(int *count) { return *count = 2, OK; }

static int properties(int device, struct properties *into) {
    *into = (struct properties){.name = device ? "strict1" : "strict0", .memory_kinds = HOST | GPU, .speed = 200000,
                                .connections_max = 1024, .receives_max = 1, .device_type = !DIRECT, .device_version = DIRECT ? 0 : 7};
    return OK;
}

static struct connection *open_connection(int socket, int sends) {
    struct connection *made = calloc(1, sizeof *made);
    made->socket = socket, made->sends = sends, made->thread = pthread_self(), made->seed = (unsigned)socket;
    made->endpoint = endpoint;
    setsockopt(socket, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    open_objects++;
    return made;
}

static int close_connection(struct connection *connection) {
    own(connection);
    require(!connection->registrations, "memory must be deregistered before its connection is closed");
    require(DIRECT || !connection->is_accepting, "an accept must finish before its listener is closed");
    if (DIRECT && connection->done < connection->posted && connection->endpoint == endpoint) endpoint++;
    for (int i = 0; i < REQUESTS; i++) free(connection->requests[i].frame);
    if (connection->description) release(connection->description), release(connection->unpack.bounce);
    close(connection->socket), free(connection->unpack.lists), free(connection);
    open_objects--;
    return OK;
}
static int close_send(struct connection *it) { return require(it->sends, "closeSend of a receiver"), close_connection(it); }
static int close_receive(struct connection *it) { return require(!it->sends, "closeRecv of a sender"), close_connection(it); }

static int start_listening(int device, struct handle *handle, struct connection **listener) {
    (void)device;
    STEP();
    *handle = (struct handle){.address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}}};
    int made = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    socklen_t size = sizeof handle->address;
    if (bind(made, &handle->address, size) || listen(made, 1) || getsockname(made, &handle->address, &size))
        return close(made), failure("cannot listen");
    *listener = open_connection(made, 0);
    return OK;
}

static int connect_to(int device, struct handle *handle, struct connection **sender, struct device_handle **device_handle) {
    (void)device, (void)device_handle;
    require(!handle->attempts || handle->self == handle, "connect must get the same handle every time");
    require(!handle->has_ended, "connect must not be called after its result");
    handle->self = handle, *sender = 0;
    if (++handle->attempts < 3) return OK;
    handle->has_ended = 1;
    STEP();
    int made = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (connect(made, &handle->address, sizeof handle->address)) return close(made), failure("cannot connect");
    *sender = open_connection(made, 1);
    return OK;
}

static int accept_from(struct connection *listener, struct connection **receiver, struct device_handle **device_handle) {
    own(listener);
    ACTIVE(listener);
    require(!listener->has_accepted, "accept must not be called after its result");
    *receiver = 0, listener->is_accepting = 1;
    int made = holds_accepts ? -1 : accept4(listener->socket, 0, 0, SOCK_CLOEXEC);
    if (made < 0) return OK;
    listener->is_accepting = 0, listener->has_accepted = 1;
    if (step()) return close(made), failure("injected fault");
    struct connection *it = *receiver = open_connection(made, 0);
    if (DIRECT) return OK;
    require(device_handle && *device_handle, "accept needs a device handle");
    it->unpack.lists = calloc(1, sizeof *it->unpack.lists);
    require(!allocate(&it->unpack.bounce, REQUESTS * BOUNCE_EACH) && !allocate(&it->description, sizeof it->unpack), "no GPU memory");
    memcpy(dma(it->description), &it->unpack, sizeof it->unpack);
    **device_handle = (struct device_handle){1, 7, it->description, sizeof it->unpack, 1};
    return OK;
}

#if DIRECT
typedef size_t registered_size;
#else
typedef int registered_size;
#endif

static int register_memory(struct connection *connection, char *base, registered_size size, int kind, struct registration **made) {
    own(connection);
    STEP();
    require(kind == (dma((uint64_t)base) ? GPU : HOST), "the memory is not of the given kind");
    require(DIRECT || kind == GPU, "only GPU memory can be received");
    if (kind == GPU && ((uint64_t)base % PAGE || size % PAGE)) return failure("GPU memory must be page-aligned");
    *(*made = malloc(sizeof **made)) = (struct registration){connection, base, (size_t)size, kind};
    connection->registrations++, open_objects++;
    return OK;
}

static int deregister(struct connection *connection, struct registration *registration) {
    own(connection);
    require(registration->connection == connection, "a registration belongs to one connection");
    connection->registrations--, open_objects--;
    return free(registration), OK;
}

static int post(struct connection *it, char *data, int size, struct registration *memory, struct request **request) {
    own(it);
    ACTIVE(it);
    require(size > 0 && memory->connection == it && data >= memory->base && data + size <= memory->base + memory->size,
            "a request needs registered memory of its connection");
    if (it->posted - (it->sends ? it->done : it->consumed) == REQUESTS) return failure("more than 16 requests");
    *request = 0;
    if (rand_r(&it->seed) % 4 == 0) return OK;
    STEP();
    *request = &it->requests[it->posted++ % REQUESTS];
    free((*request)->frame);
    **request = (struct request){it, memory->kind == GPU ? dma((uint64_t)data) : data, 0, (uint32_t)size, 0, memory->kind};
    if (!it->sends) (*request)->frame = malloc(sizeof(uint32_t) + (size_t)size);
    return OK;
}

static int start_send(struct connection *it, char *data, int size, int tag, struct registration *memory, struct request **request) {
    return require(it->sends && !tag, "isend on a receiver"), post(it, data, size, memory, request);
}

static int start_receive(struct connection *it, int count, char **data, int *sizes, int *tags, struct registration **memory, struct request **request) {
    return require(!it->sends && count == 1 && !*tags, "irecv on a sender, or of a group"), post(it, *data, *sizes, *memory, request);
}

/* Lays fragments of random lengths backwards into the receive's part of the bounce buffer, and shuffles their list. */
static void scatter(struct connection *it, const char *payload, uint32_t size, int damage) {
    uint64_t list = it->done % REQUESTS, count = 0;
    struct fragment *fragments = it->unpack.lists->fragments[list];
    uint32_t source = (uint32_t)(list + 1) * BOUNCE_EACH;
    for (uint32_t at = 0, length; at < size; at += length, count++) {
        require(count < FRAGMENTS, "a receive has at most 2,048 fragments");
        length = 1 + (uint32_t)rand_r(&it->seed) % 1448;
        if (length > size - at) length = size - at;
        source -= length + (uint32_t)rand_r(&it->seed) % 64;
        memcpy(dma(it->unpack.bounce) + source, payload + at, length);
        uint64_t other = (uint64_t)rand_r(&it->seed) % (count + 1);
        fragments[count] = fragments[other], fragments[other] = (struct fragment){source, length, at};
    }
    if (damage == BEYOND_BOUNCE) fragments[0].source = REQUESTS * BOUNCE_EACH;
    if (damage == OVERLAP) fragments[count++] = fragments[0];
    it->unpack.lists->counts[list] = damage == TOO_FEW ? count - 1 : damage == TOO_MANY ? FRAGMENTS + 1 : count;
}

/* Moves what the socket allows. Returns whether the socket is still connected. */
static int transmit(struct request *request) {
    size_t head = sizeof request->size, whole = head + request->size;
    for (int socket = request->connection->socket, flags = MSG_DONTWAIT | MSG_NOSIGNAL; request->moved < whole;) {
        size_t at = request->moved;
        ssize_t moved = request->frame ? recv(socket, request->frame + at, whole - at, flags)
                        : at < head    ? send(socket, (char *)&request->size + at, head - at, flags)
                                       : send(socket, request->data + at - head, whole - at, flags);
        if (moved <= 0) return moved < 0 && (errno == EAGAIN || errno == EINTR);
        request->moved += (size_t)moved;
        require(!request->frame || request->moved < head || !memcmp(request->frame, &request->size, head), "a receive must have the size of its send");
    }
    return 1;
}

static int test(struct request *request, int *done, int *size) {
    struct connection *it = request->connection;
    own(it);
    ACTIVE(it);
    tests++;
    *done = 0;
    if (request == &it->flush) return memcpy(request->data, request->frame, request->size), it->consumed++, *done = 1, OK;
    require(it->done < it->posted && request == &it->requests[it->done % REQUESTS], "only the oldest request may be tested");
    if (!transmit(request)) return DIRECT && !it->sends ? OK : failure("the peer has closed the connection");
    if (request->moved < sizeof request->size + request->size) return OK;
    STEP();
    if (!it->sends) {
        char *payload = request->frame + sizeof request->size;
        int damage = armed > STOP && is_due() ? armed : 0;
        if (damage) fired = 1;
        payload[0] ^= damage == OTHER_BYTES;
        if (!DIRECT) scatter(it, payload, request->size, damage);
        else if (request->kind == HOST) memcpy(request->data, payload, request->size), it->consumed++;
    }
    if (DIRECT && size) *size = (int)request->size;
    it->done++, *done = 1;
    return OK;
}

static int flush(struct connection *it, int count, char **data, int *sizes, struct registration **memory, struct request **request) {
    require(DIRECT, "iflush crashes after an unpacked receive");
    own(it);
    struct request *oldest = &it->requests[it->consumed % REQUESTS];
    require(count == 1 && (*memory)->kind == GPU && it->consumed < it->done && dma((uint64_t)*data) == oldest->data, "iflush of other memory");
    STEP();
    *(*request = &it->flush) = (struct request){it, oldest->data, oldest->frame + sizeof oldest->size, (uint32_t)*sizes, 0, GPU};
    return OK;
}

static int consumed(struct connection *it, int count, struct request *request) {
    own(it);
    uint64_t list = it->consumed % REQUESTS;
    require(!DIRECT && count == 1 && it->consumed < it->done && request == &it->requests[list], "receives must be consumed in order");
    struct fragment *fragments = it->unpack.lists->fragments[list];
    for (uint64_t i = 0; i < it->unpack.lists->counts[list]; i++) memset(dma(it->unpack.bounce) + fragments[i].source, 0xdb, fragments[i].length);
    it->unpack.lists->counts[list] = 0, it->consumed++;
    STEP();
    return OK;
}

#if DIRECT
void *ncclNetPlugin_v8[19] = {"strict direct",
#else
void *ncclNetPlugin_v7[19] = {"strict unpacking",
#endif
    init, devices, properties, start_listening, connect_to, accept_from, register_memory, 0, deregister, start_send, start_receive,
    flush, test, close_send, close_receive, close_connection, 0, consumed};
