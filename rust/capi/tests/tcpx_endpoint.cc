// Two processes use tcpx::Endpoint: connect, accept, register, send, receive, advertise, read and poll.
#include <sys/wait.h>
#include <tcpx_engine.h>
#include <unistd.h>

#include <cstdio>
#include <numeric>
#include <thread>

#define CHECK(condition) \
    if (!(condition)) std::fprintf(stderr, "line %d: %s\n", __LINE__, weft_last_error()), std::_Exit(1)

using Numbers = std::vector<uint32_t>;
constexpr size_t kCount = 2 << 20, kBytes = kCount * sizeof(uint32_t), kHalf = kBytes / 2;

static bool succeeds(tcpx::Endpoint &endpoint, uint64_t transfer) {
    bool is_done = false, is_well = true;
    for (; !is_done; std::this_thread::yield()) is_well = endpoint.poll_async(transfer, &is_done);
    return is_well;
}

static bool failed_with(const char *reason) { return std::strstr(weft_last_error(), reason); }

static Numbers counted() {
    Numbers numbers(kCount);
    std::iota(numbers.begin(), numbers.end(), 1);
    return numbers;
}

// Receives the numbers in two halves, advertises the second half, and withdraws it after the client has read it.
static void serve(int to_client, int from_client) {
    Numbers numbers(kCount);
    tcpx::FifoItem item, again, foreign{};
    tcpx::Endpoint server(0, 4);
    const std::vector<uint8_t> metadata = server.get_metadata();
    CHECK(write(to_client, metadata.data(), metadata.size()) == ssize_t(metadata.size()));

    std::string ip;
    int gpu = -1;
    uint64_t conn, mr, item_mr, first, second;
    CHECK(server.accept(ip, gpu, conn) && !ip.empty() && gpu == 0);
    CHECK(server.reg(numbers.data(), kBytes, mr) && server.reg(&item, sizeof item, item_mr) && item_mr > mr);
    CHECK(server.recv_async(conn, mr, &numbers[0], kHalf, &first) && server.recv_async(conn, mr, &numbers[kCount / 2], kHalf, &second));
    bool is_done = true;
    CHECK(server.poll_async(first, &is_done) && !is_done);
    CHECK(write(to_client, "s", 1) == 1);
    CHECK(succeeds(server, second) && succeeds(server, first) && numbers == counted());
    CHECK(!server.poll_async(first, &is_done) && failed_with("reported as done"));

    CHECK(!server.advertise(conn, mr, &numbers[1], kBytes, &item) && failed_with("not inside"));
    CHECK(server.advertise(conn, mr, &numbers[kCount / 2], kHalf, &item) && server.advertise(conn, mr, &numbers[kCount / 2], kHalf, &again));
    CHECK(std::memcmp(&item, &again, sizeof item) == 0);
    CHECK(server.queue_read_response(conn, item) && !server.queue_read_response(conn, foreign));
    CHECK(server.send_async(conn, item_mr, &item, sizeof item, &first) && succeeds(server, first));

    char step;
    CHECK(read(from_client, &step, 1) == 1 && server.dereg(mr) && !server.dereg(mr) && !server.queue_read_response(conn, item));
    CHECK(write(to_client, "d", 1) == 1);
    std::thread acceptor([&] { CHECK(!server.accept(ip, gpu, conn)); });
    CHECK(read(from_client, &step, 1) == 1);
    server.stop_accept();
    acceptor.join();
}

static void call(int from_server, int to_server) {
    std::vector<uint8_t> metadata(64);
    metadata.resize(read(from_server, metadata.data(), metadata.size()));
    const auto [ip, port, gpu] = tcpx::Endpoint::parse_metadata(metadata);

    Numbers numbers = counted();
    tcpx::FifoItem item;
    tcpx::Endpoint client(4);
    uint64_t conn, mr, item_mr, first, second;
    char step;
    CHECK(!client.connect("a-name", gpu, port, conn) && failed_with("not an IP address"));
    CHECK(client.connect(ip, gpu, port, conn));
    CHECK(client.reg(numbers.data(), kBytes, mr) && client.reg(&item, sizeof item, item_mr));
    CHECK(!client.send_async(conn + 1, mr, &numbers[0], kHalf, &first) && failed_with("connection 2 is unknown"));
    CHECK(read(from_server, &step, 1) == 1);
    CHECK(client.send_async(conn, mr, &numbers[0], kHalf, &first) && client.send_async(conn, mr, &numbers[kCount / 2], kHalf, &second));
    CHECK(succeeds(client, first) && succeeds(client, second));

    CHECK(client.recv_async(conn, item_mr, &item, sizeof item, &first) && succeeds(client, first));
    CHECK(client.read_async(conn, mr, &numbers[0], kHalf, item, &first) && succeeds(client, first));
    CHECK(numbers[0] == kCount / 2 + 1 && std::memcmp(&numbers[0], &numbers[kCount / 2], kHalf) == 0);
    CHECK(!client.read_async(conn, mr, &numbers[0], kHalf + 1, item, &first) && failed_with("exceed"));

    CHECK(write(to_server, "r", 1) == 1 && read(from_server, &step, 1) == 1);
    CHECK(!(client.read_async(conn, mr, &numbers[0], kHalf, item, &first) && succeeds(client, first)));
    CHECK(client.recv_async(conn, item_mr, &item, sizeof item, &first));  // The destructor cancels it.
    CHECK(write(to_server, "e", 1) == 1);
}

static void check_metadata() {
    const std::vector<uint8_t> ipv6{'W', 'E', 'P', 1, 6, 1, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1};
    CHECK(tcpx::Endpoint::parse_metadata(ipv6) == std::make_tuple(std::string("::1"), uint16_t(258), 0));
    const std::vector<uint8_t> uccl_ipv4{10, 0, 0, 7, 1, 2, 3, 0, 0, 0};
    CHECK(tcpx::Endpoint::parse_metadata(uccl_ipv4) == std::make_tuple(std::string("10.0.0.7"), uint16_t(258), 3));
    std::vector<uint8_t> uccl_ipv6(ipv6.begin() + 7, ipv6.end());
    uccl_ipv6.insert(uccl_ipv6.end(), uccl_ipv4.begin() + 4, uccl_ipv4.end());
    CHECK(tcpx::Endpoint::parse_metadata(uccl_ipv6) == std::make_tuple(std::string("::1"), uint16_t(258), 3));
    for (size_t size = 0; size < ipv6.size(); ++size) {
        try {
            tcpx::Endpoint::parse_metadata({ipv6.begin(), ipv6.begin() + size});
            CHECK(!"truncated metadata was accepted");
        } catch (const std::runtime_error &) {
        }
    }
}

int main() {
    setenv("WEFT_HOST", "127.0.0.1", 1);
    check_metadata();
    int down[2], up[2], status;
    CHECK(pipe(down) == 0 && pipe(up) == 0);
    const pid_t server = fork();
    alarm(120);
    if (server == 0) {
        close(down[0]), close(up[1]);
        serve(down[1], up[0]);
        return 0;
    }
    close(down[1]), close(up[0]);
    call(down[0], up[1]);
    CHECK(waitpid(server, &status, 0) == server && status == 0);
    std::puts("all is well");
}
