// The C++ calls of UCCL's uccl_engine.h, as NIXL 1.4 uses them. Each only converts its arguments for the call of the same
// name in weft.h, which has the rules. Link with -luccl_engine or -lweft.
#ifndef WEFT_UCCL_ENGINE_H
#define WEFT_UCCL_ENGINE_H

#include <cstring>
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

// The last argument has no effect: the engine chooses shared memory by itself.
inline int uccl_engine_read_vector(uccl_conn_t *conn, const std::vector<uccl_mr_t> &mrs, const std::vector<void *> &data,
                                   const std::vector<size_t> &sizes, const std::vector<FifoItem> &items, int count,
                                   uint64_t *transfer, const std::vector<char *> & = {}) {
    const char *bytes = reinterpret_cast<const char *>(items.data());
    return uccl_engine_read_vector(conn, mrs.data(), data.data(), sizes.data(), bytes, count, transfer);
}

inline int uccl_engine_write_vector(uccl_conn_t *conn, const std::vector<uccl_mr_t> &mrs, const std::vector<void *> &data,
                                    const std::vector<size_t> &sizes, const std::vector<FifoItem> &items, int count,
                                    uint64_t *transfer, const std::vector<char *> & = {}) {
    const char *bytes = reinterpret_cast<const char *>(items.data());
    return uccl_engine_write_vector(conn, mrs.data(), data.data(), sizes.data(), bytes, count, transfer);
}

// UCCL has one list of notifications for a process, and Weft one for each engine. So the engines are listed here.
struct weft_engines {
    std::mutex mutex;
    std::set<uccl_engine_t *> open;

    static weft_engines &all() {
        static auto *engines = new weft_engines;
        return *engines;
    }
};

inline uccl_engine_t *weft_listed_create(int num_cpus, bool in_python) {
    uccl_engine_t *engine = uccl_engine_create(num_cpus, in_python);
    const std::lock_guard<std::mutex> lock(weft_engines::all().mutex);
    if (engine) weft_engines::all().open.insert(engine);
    return engine;
}
#define uccl_engine_create weft_listed_create

inline void weft_listed_destroy(uccl_engine_t *engine) {
    const std::lock_guard<std::mutex> lock(weft_engines::all().mutex);
    weft_engines::all().open.erase(engine);
    uccl_engine_destroy(engine);
}
#define uccl_engine_destroy weft_listed_destroy

inline std::vector<notify_msg_t> uccl_engine_get_notifs() {
    std::vector<notify_msg_t> messages;
    const std::lock_guard<std::mutex> lock(weft_engines::all().mutex);
    for (uccl_engine_t *engine : weft_engines::all().open)
        for (notify_msg_t message; uccl_engine_get_notifs(engine, &message, 1) == 1;) messages.push_back(message);
    return messages;
}

// Callers take true for success, and this call has no way to return a failure. So it throws one.
inline bool weft_xfer_is_done(uccl_conn_t *conn, uint64_t transfer) {
    const int state = weft_xfer_state(conn, transfer, 0);
    if (state < 0) throw std::runtime_error(std::string("weft: a transfer failed: ") + weft_last_error());
    return state == 1;
}
#define uccl_engine_xfer_status weft_xfer_is_done

#endif
