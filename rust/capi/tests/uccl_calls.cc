// Two engines move bytes with UCCL's C++ calls, those of 2025 and today's, as NIXL's plug-in makes them.
#include <uccl_engine.h>

#include <cstdio>
#include <cstdlib>
#include <thread>

#define CHECK(condition) \
    if (!(condition)) std::fprintf(stderr, "line %d: %s\n", __LINE__, weft_last_error()), std::_Exit(1)

static void await(uccl_conn_t *conn, uint64_t transfer) {
    while (!uccl_engine_xfer_status(conn, transfer)) std::this_thread::yield();
    CHECK(weft_xfer_state(conn, transfer, 0) == -1);  // It takes no memory any more.
}

static md_t range(uccl_msg_type op, const char *data, size_t size) {
    md_t md;
    md.op = op;
    md.data.tx_data = {reinterpret_cast<uint64_t>(data), size};
    return md;
}

int main() {
    static char theirs[16] = "abcdefgh", unshared[8], ours[16] = "0123456789";
    uccl_engine_t *owner = uccl_engine_create(4, false), *caller = uccl_engine_create(4, false);
    CHECK(owner && caller);
    std::thread([owner] {
        char ip[64];
        for (int gpu;;) CHECK(uccl_engine_accept(owner, ip, sizeof ip, &gpu));
    }).detach();
    char *metadata;
    CHECK(uccl_engine_get_metadata(owner, &metadata) == 0);
    uccl_conn_t *conn = uccl_engine_connect(caller, "127.0.0.1", 0, std::atoi(std::strchr(metadata, ':') + 1));
    uccl_mr_t *shared = uccl_engine_reg(owner, uintptr_t(theirs), sizeof theirs);
    uccl_mr_t *mr = uccl_engine_reg(caller, uintptr_t(ours), sizeof ours), today;
    CHECK(conn && shared && mr && uccl_engine_reg(owner, uintptr_t(unshared), sizeof unshared, today) == 0);

    uint64_t transfer;
    char item[FIFO_SIZE];
    md_t asked[] = {range(UCCL_RW_RC, theirs, 2), range(UCCL_RW_RC, theirs + 4, 3), range(UCCL_WRITE, theirs + 8, 2)};
    CHECK(uccl_engine_send_tx_md_vector(conn, asked, 3) >= 0 && uccl_engine_get_fifo_item(conn, 1, &item) == 0);
    CHECK(uccl_engine_read(conn, mr, ours, 3, item, &transfer) == 0);
    await(conn, transfer);
    CHECK(uccl_engine_get_fifo_item(conn, 0, &item) == 0 && uccl_engine_write_rc(conn, mr, ours + 5, 2, item, &transfer) == 0);
    await(conn, transfer);
    CHECK(uccl_engine_write(conn, mr, ours + 8, 2, &transfer) == 0);
    await(conn, transfer);
    CHECK(std::string(ours) == "efg3456789" && std::string(theirs) == "56cdefgh89");
    CHECK(uccl_engine_write(conn, mr, ours, 2, &transfer) == -1 && uccl_engine_get_fifo_item(conn, 3, &item) == -1);
    for (md_t wrong : {range(UCCL_READ, unshared, 1), range(UCCL_READ, theirs + 15, 2)}) CHECK(uccl_engine_send_tx_md(conn, &wrong) == -1);

    FifoItem right;
    CHECK(uccl_engine_prepare_fifo(owner, today, unshared, sizeof unshared, right.bytes) == 0);
    CHECK(uccl_engine_write_vector(conn, {*mr}, {ours}, {3}, std::vector<FifoItem>{right}, 1, &transfer) == 0);
    await(conn, transfer);
    CHECK(std::string(unshared) == "efg");

    uccl_engine_mr_destroy(shared);
    CHECK(uccl_engine_send_tx_md(conn, asked) == -1);
    uccl_engine_mr_destroy(mr);
    uccl_engine_conn_destroy(conn);
    uccl_engine_destroy(owner);  // Its thread still waits for a peer.
    uccl_engine_destroy(caller);
    std::puts("all is well");
}
