// The C++ calls of UCCL's uccl_engine.h, as NIXL uses them: today's, and at the end those of 2025. Each only
// converts its arguments for a call of weft.h, which has the rules. Link with -luccl_engine or -lweft.
#ifndef WEFT_UCCL_ENGINE_H
#define WEFT_UCCL_ENGINE_H

#include <condition_variable>
#include <cstring>
#include <deque>
#include <map>
#include <mutex>
#include <set>
#include <stdexcept>
#include <string>
#include <vector>

#include "weft.h"

#define FIFO_SIZE WEFT_ITEM_BYTES
#define MSG_SIZE WEFT_MESSAGE_BYTES
#define IPC_INFO_SIZE WEFT_IPC_INFO_BYTES

// The right to a range of a peer's memory. Its content is opaque.
struct FifoItem {
    char bytes[FIFO_SIZE];
};

inline void serialize_fifo_item(const FifoItem &item, char *bytes) { std::memcpy(bytes, item.bytes, FIFO_SIZE); }

inline void deserialize_fifo_item(const char *bytes, FifoItem *item) { std::memcpy(item->bytes, bytes, FIFO_SIZE); }

inline uccl_conn_t *uccl_engine_connect(uccl_engine_t *engine, const char *ip, const char *remote_gpu, int port) {
    return uccl_engine_connect(engine, ip, remote_gpu, port, false);
}

inline int uccl_engine_reg(uccl_engine_t *engine, uintptr_t data, size_t size, uccl_mr_t &mr) {
    return uccl_engine_reg(engine, data, size, &mr);
}

inline int uccl_engine_update_fifo(FifoItem &item, uint64_t address, uint32_t size) {
    return uccl_engine_update_fifo(item.bytes, address, size);
}

inline int uccl_engine_read(uccl_conn_t *conn, uccl_mr_t mr, const void *data, size_t size, const FifoItem &item,
                            uint64_t *transfer) {
    return uccl_engine_read(conn, mr, const_cast<void *>(data), size, item.bytes, transfer);
}

inline int uccl_engine_write(uccl_conn_t *conn, uccl_mr_t mr, const void *data, size_t size, const FifoItem &item,
                             uint64_t *transfer) {
    return uccl_engine_write(conn, mr, data, size, item.bytes, transfer);
}

// The items of a vector: a std::vector of them, or their bytes one after the other.
struct weft_items {
    const char *bytes;
    weft_items(const char *contiguous) : bytes(contiguous) {}
    weft_items(const std::vector<FifoItem> &items) : bytes(reinterpret_cast<const char *>(items.data())) {}
};

// The last argument has no effect: the engine chooses shared memory by itself.
inline int uccl_engine_read_vector(uccl_conn_t *conn, const std::vector<uccl_mr_t> &mrs, const std::vector<void *> &data,
                                   const std::vector<size_t> &sizes, weft_items items, int count,
                                   uint64_t *transfer, const std::vector<char *> & = {}) {
    return uccl_engine_read_vector(conn, mrs.data(), data.data(), sizes.data(), items.bytes, count, transfer);
}

inline int uccl_engine_write_vector(uccl_conn_t *conn, const std::vector<uccl_mr_t> &mrs, const std::vector<void *> &data,
                                    const std::vector<size_t> &sizes, weft_items items, int count,
                                    uint64_t *transfer, const std::vector<char *> & = {}) {
    return uccl_engine_write_vector(conn, mrs.data(), data.data(), sizes.data(), items.bytes, count, transfer);
}

// What UCCL keeps for a whole process, and Weft's calls do not know.
struct weft_process {
    // What a caller of 2025 has announced on a connection: the last ranges, and those that wait for their write.
    struct announced {
        std::vector<FifoItem> last;
        std::deque<FifoItem> writes;
    };

    std::mutex mutex;
    std::condition_variable changed;
    std::map<uccl_engine_t *, int> engines;  // With the number of threads that accept.
    std::set<uccl_engine_t *> closing;
    std::map<uccl_conn_t *, announced> connections;

    static weft_process &state() {
        static auto *one = new weft_process;
        return *one;
    }
};

inline uccl_engine_t *weft_listed_create(int num_cpus, bool in_python) {
    uccl_engine_t *engine = uccl_engine_create(num_cpus, in_python);
    const std::lock_guard<std::mutex> lock(weft_process::state().mutex);
    if (engine) weft_process::state().engines[engine] = 0;
    return engine;
}
#define uccl_engine_create weft_listed_create

// Callers of 2025 destroy an engine while a detached thread accepts in an endless loop. As with UCCL, it never returns.
inline uccl_conn_t *weft_listed_accept(uccl_engine_t *engine, char *ip, size_t ip_size, int *remote_gpu) {
    weft_process &state = weft_process::state();
    std::unique_lock<std::mutex> lock(state.mutex);
    uccl_conn_t *conn = nullptr;
    bool is_open = state.engines.count(engine) && !state.closing.count(engine);
    if (is_open) {
        ++state.engines[engine];
        lock.unlock();
        conn = uccl_engine_accept(engine, ip, ip_size, remote_gpu);
        lock.lock();
        --state.engines[engine];
        is_open = !state.closing.count(engine);
        state.changed.notify_all();
    }
    state.changed.wait(lock, [is_open] { return is_open; });
    return conn;
}
#define uccl_engine_accept weft_listed_accept

inline void weft_listed_destroy(uccl_engine_t *engine) {
    weft_process &state = weft_process::state();
    std::unique_lock<std::mutex> lock(state.mutex);
    state.closing.insert(engine);
    if (engine) uccl_engine_stop_accept(engine);
    state.changed.wait(lock, [&] { return state.engines[engine] == 0; });
    state.engines.erase(engine);
    state.closing.erase(engine);
    uccl_engine_destroy(engine);
}
#define uccl_engine_destroy weft_listed_destroy

inline void weft_listed_conn_destroy(uccl_conn_t *conn) {
    {
        const std::lock_guard<std::mutex> lock(weft_process::state().mutex);
        weft_process::state().connections.erase(conn);
    }
    uccl_engine_conn_destroy(conn);
}
#define uccl_engine_conn_destroy weft_listed_conn_destroy

inline std::vector<notify_msg_t> uccl_engine_get_notifs() {
    std::vector<notify_msg_t> messages;
    const std::lock_guard<std::mutex> lock(weft_process::state().mutex);
    for (const auto &engine : weft_process::state().engines)
        for (notify_msg_t message; uccl_engine_get_notifs(engine.first, &message, 1) == 1;) messages.push_back(message);
    return messages;
}

// Callers take true for success, and this call has no way to return a failure. So it throws one. As with UCCL, a transfer
// is forgotten once it was seen to have ended.
inline bool weft_xfer_is_done(uccl_conn_t *conn, uint64_t transfer) {
    const int state = weft_xfer_state(conn, transfer, 0);
    const std::string failure = state < 0 ? weft_last_error() : "";
    if (state != 0) weft_xfer_release(conn, transfer);
    if (state < 0) throw std::runtime_error("weft: a transfer failed: " + failure);
    return state == 1;
}
#define uccl_engine_xfer_status weft_xfer_is_done

// The calls of 2025. A registration is a pointer, and a caller announces the peer's addresses in place of getting items.

enum uccl_msg_type { UCCL_READ, UCCL_WRITE, UCCL_RW_RC };

struct tx_msg_t {
    uint64_t data_ptr;
    size_t data_size;
};

struct md_t {
    uccl_msg_type op;
    struct {
        tx_msg_t tx_data;
    } data;
};

struct weft_registration {
    uccl_mr_t number;  // Callers get its address.
    uccl_engine_t *engine;
};

inline uccl_conn_t *uccl_engine_connect(uccl_engine_t *engine, const char *ip, int, int port) {
    return uccl_engine_connect(engine, ip, "", port, false);
}

inline void uccl_engine_mr_destroy(uccl_mr_t *mr) {
    auto *made = reinterpret_cast<weft_registration *>(mr);
    if (made) uccl_engine_mr_destroy(made->engine, made->number);
    delete made;
}

inline uccl_mr_t *uccl_engine_reg(uccl_engine_t *engine, uintptr_t data, size_t size) {
    uccl_mr_t number;
    if (uccl_engine_reg(engine, data, size, &number) != 0) return nullptr;
    if (weft_share(engine, number) == 0) return &(new weft_registration{number, engine})->number;
    uccl_engine_mr_destroy(engine, number);
    return nullptr;
}

// Returns when the items are here, so uccl_engine_get_fifo_item finds them at once.
inline int uccl_engine_send_tx_md_vector(uccl_conn_t *conn, const md_t *mds, size_t count) {
    std::vector<uint64_t> ranges;
    for (size_t at = 0; at < count; ++at) ranges.insert(ranges.end(), {mds[at].data.tx_data.data_ptr, mds[at].data.tx_data.data_size});
    std::vector<FifoItem> items(count);
    const auto *pairs = reinterpret_cast<const uint64_t(*)[2]>(ranges.data());
    if (count && weft_request_items(conn, pairs, count, reinterpret_cast<char *>(items.data())) != 0) return -1;
    const std::lock_guard<std::mutex> lock(weft_process::state().mutex);
    weft_process::announced &announced = weft_process::state().connections[conn];
    for (size_t at = 0; at < count; ++at)
        if (mds[at].op == UCCL_WRITE) announced.writes.push_back(items[at]);
    announced.last = std::move(items);
    return 0;
}

inline int uccl_engine_send_tx_md(uccl_conn_t *conn, const md_t *md) { return uccl_engine_send_tx_md_vector(conn, md, 1); }

inline int uccl_engine_get_fifo_item(uccl_conn_t *conn, int index, void *item) {
    const std::lock_guard<std::mutex> lock(weft_process::state().mutex);
    const std::vector<FifoItem> &items = weft_process::state().connections[conn].last;
    if (index < 0 || size_t(index) >= items.size()) return -1;
    serialize_fifo_item(items[index], static_cast<char *>(item));
    return 0;
}

inline int uccl_engine_read(uccl_conn_t *conn, uccl_mr_t *mr, const void *data, size_t size, const void *item,
                            uint64_t *transfer) {
    return uccl_engine_read(conn, mr ? *mr : 0, const_cast<void *>(data), size, static_cast<const char *>(item), transfer);
}

inline int uccl_engine_write_rc(uccl_conn_t *conn, uccl_mr_t *mr, const void *data, size_t size, const void *item,
                                uint64_t *transfer) {
    return uccl_engine_write(conn, mr ? *mr : 0, data, size, static_cast<const char *>(item), transfer);
}

// Writes to the oldest range that was announced with UCCL_WRITE and has not been written yet.
inline int uccl_engine_write(uccl_conn_t *conn, uccl_mr_t *mr, const void *data, size_t size, uint64_t *transfer) {
    std::unique_lock<std::mutex> lock(weft_process::state().mutex);
    std::deque<FifoItem> &writes = weft_process::state().connections[conn].writes;
    if (writes.empty()) return -1;
    const FifoItem item = writes.front();
    writes.pop_front();
    lock.unlock();
    return uccl_engine_write_rc(conn, mr, data, size, item.bytes, transfer);
}

#endif
