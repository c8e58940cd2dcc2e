// The validation steps of UCCL's TCPX plan, through a network plugin and between two processes: first with
// tcpx::Endpoint, then with the calls of uccl_engine.h. With the path of CUDA's driver, the buffers are in GPU memory.
#include <dlfcn.h>
#include <sys/wait.h>
#include <tcpx_engine.h>
#include <unistd.h>

#include <cstdio>
#include <numeric>
#include <thread>

#define CHECK(condition) \
    if (!(condition)) std::fprintf(stderr, "line %d: %s\n", __LINE__, weft_last_error()), std::_Exit(1)

constexpr size_t kCount = 1500001, kBytes = kCount * sizeof(uint32_t);
static void *cuda;
static int from_peer, to_peer;

template <typename... Arguments> static int call(const char *name, Arguments... arguments) {
    return reinterpret_cast<int (*)(Arguments...)>(dlsym(cuda, name))(arguments...);
}

// Counted numbers, in the memory of the current GPU if there is one.
struct Buffer {
    uint32_t *host;
    void *data;

    Buffer() {
        if (cuda) {
            CHECK(!call("cuMemHostAlloc", &host, kBytes, 0u) && !call("cuMemAlloc_v2", &data, kBytes));
        } else {
            data = host = new uint32_t[kCount];
        }
    }
    void fill(uint32_t first) {
        std::iota(host, host + kCount, first);
        copy("cuMemcpyHtoDAsync_v2", data, host);
    }
    bool counts_from(uint32_t first) {
        copy("cuMemcpyDtoHAsync_v2", host, data);
        return std::all_of(host, host + kCount, [&](uint32_t number) { return number == first++; });
    }
    static void copy(const char *name, void *to, void *from) {
        void *event, *stream = nullptr;
        if (!cuda) return;
        CHECK(!call(name, to, from, kBytes, stream) && !call("cuEventCreate", &event, 2u));
        CHECK(!call("cuEventRecord", event, stream) && !call("cuEventSynchronize", event));
    }
};

template <typename Value> static Value exchange(Value value) {
    CHECK(write(to_peer, &value, sizeof value) == sizeof value && read(from_peer, &value, sizeof value) == sizeof value);
    return value;
}

static bool succeeds(tcpx::Endpoint &endpoint, uint64_t transfer) {
    bool is_done = false, is_well = true;
    for (; !is_done; std::this_thread::yield()) is_well = endpoint.poll_async(transfer, &is_done);
    return is_well;
}

// Both sides repeat a round until the plugin has carried all of the client's bytes, because TCP does while it connects.
template <typename Round, typename Carried> static void until_carried(bool is_server, Round round, Carried carried) {
    for (uint32_t number = 0;; number += 2) {
        const uint64_t before = carried();
        round(number);
        const bool is_carried = carried() - before == 2 * kBytes, is_theirs = exchange(is_carried);
        if (is_server ? is_theirs : is_carried) return;
    }
}

static void use_endpoint(bool is_server, int gpu, int peers_gpu, Buffer &buffer) {
    tcpx::Endpoint endpoint(gpu, 4);
    CHECK(!endpoint.plugin().empty());
    const auto [ip, port, own_gpu] = tcpx::Endpoint::parse_metadata(endpoint.get_metadata());
    tcpx::EndpointInfo info{{}, port, own_gpu};
    std::strcpy(info.ip, ip.c_str());
    info = exchange(info);
    const auto *bytes = reinterpret_cast<uint8_t *>(&info);
    auto [peers_ip, peers_port, told_gpu] = tcpx::Endpoint::parse_metadata({bytes, bytes + sizeof info});
    uint64_t conn, mr, transfer;
    CHECK(is_server ? endpoint.accept(peers_ip, told_gpu, conn) : endpoint.connect(peers_ip, told_gpu, peers_port, conn));
    CHECK(told_gpu == peers_gpu && endpoint.reg(buffer.data, kBytes, mr));
    tcpx::FifoItem item{};
    CHECK(!is_server || (endpoint.advertise(conn, mr, buffer.data, kBytes, &item) && endpoint.queue_read_response(conn, item)));
    item = exchange(item);
    const auto round = [&](uint32_t number) {
        if (is_server) {
            CHECK(endpoint.recv_async(conn, mr, buffer.data, kBytes, &transfer) && succeeds(endpoint, transfer));
            CHECK(buffer.counts_from(number));
            buffer.fill(number + 1), exchange('f');
        } else {
            buffer.fill(number);
            CHECK(endpoint.send_async(conn, mr, buffer.data, kBytes, &transfer) && succeeds(endpoint, transfer));
            exchange('f');
            CHECK(endpoint.read_async(conn, mr, buffer.data, kBytes, item, &transfer) && succeeds(endpoint, transfer));
            CHECK(buffer.counts_from(number + 1));
        }
    };
    until_carried(is_server, round, [&] { return endpoint.plugin_bytes(conn); });
    CHECK(is_server || (!endpoint.connect(peers_ip, peers_gpu + 1, peers_port, conn) && std::strstr(weft_last_error(), "not GPU")));
    exchange('e');
    CHECK(endpoint.dereg(mr));
}

static void use_engine(bool is_server, int gpu, Buffer &buffer) {
    uccl_engine_t *engine = uccl_engine_create(4, false);
    char *metadata, ip[64];
    CHECK(engine && !weft_engine_set_gpu(engine, gpu) && !uccl_engine_get_metadata(engine, &metadata));
    const int port = exchange(std::atoi(std::strchr(metadata, ':') + 1));
    uccl_conn_t *conn = is_server ? uccl_engine_accept(engine, ip, sizeof ip, &gpu) : uccl_engine_connect(engine, "127.0.0.1", "", port, false);
    uint64_t mr, transfer;
    FifoItem item{};
    CHECK(conn && !uccl_engine_reg(engine, uintptr_t(buffer.data), kBytes, &mr));
    CHECK(!uccl_engine_prepare_fifo(engine, mr, buffer.data, kBytes, item.bytes));
    item = exchange(item);
    const auto round = [&](uint32_t number) {
        if (is_server) {
            CHECK(!uccl_engine_recv(conn, mr, buffer.data, kBytes) && buffer.counts_from(number));
            buffer.fill(number + 1), exchange('f');
        } else {
            buffer.fill(number);
            CHECK(!uccl_engine_send(conn, mr, buffer.data, kBytes, &transfer) && weft_xfer_state(conn, transfer, 60000) == 1);
            exchange('f');
            CHECK(!uccl_engine_read(conn, mr, buffer.data, kBytes, item.bytes, &transfer) && weft_xfer_state(conn, transfer, 60000) == 1);
            CHECK(buffer.counts_from(number + 1));
        }
    };
    until_carried(is_server, round, [&] { return weft_conn_moved_bytes(conn, "tcpx"); });
    uccl_engine_conn_destroy(conn);
    uccl_engine_destroy(engine);
}

int main(int count, char **arguments) {
    int down[2], up[2], status, gpus = 2;
    CHECK(pipe(down) == 0 && pipe(up) == 0);
    const pid_t server = fork();
    const bool is_server = server == 0;
    alarm(120);
    from_peer = is_server ? up[0] : down[0], to_peer = is_server ? down[1] : up[1];
    close(is_server ? up[1] : down[1]);
    if (count > 1) CHECK((cuda = dlopen(arguments[1], RTLD_NOW)) && !call("cuInit", 0u) && !call("cuDeviceGetCount", &gpus));
    const int servers_gpu = gpus > 1, gpu = is_server ? servers_gpu : 0;
    void *context;
    CHECK(!cuda || (!call("cuDevicePrimaryCtxRetain", &context, gpu) && !call("cuCtxPushCurrent_v2", context)));
    Buffer buffer;
    use_endpoint(is_server, gpu, is_server ? 0 : servers_gpu, buffer);
    use_engine(is_server, gpu, buffer);
    if (cuda && dlsym(cuda, "weft_double_faults")) {
        CHECK(call("weft_double_faults") == 0);
        if (is_server && call("weft_double_launches") >= 24) std::puts("the kernel unpacked");
    }
    if (is_server) return 0;
    CHECK(waitpid(server, &status, 0) == server && status == 0);
    std::puts("all is well");
}
