// UCCL's class tcpx::Endpoint, over the calls of weft.h. C++17; link with -lweft or -luccl_engine.
//
// Methods return false on failure, and weft_last_error() then gives the reason. They may be called from any thread, but
// none may be running when the endpoint is destroyed. Peers need the same secret (see weft.h).
// With WEFT_TRANSPORT=tcpx, large transfers use an NCCL network plugin.
#ifndef WEFT_TCPX_ENGINE_H
#define WEFT_TCPX_ENGINE_H

#include <arpa/inet.h>

#include <algorithm>
#include <cstdlib>
#include <tuple>

#include "uccl_engine.h"

// uccl_engine.h redirects these calls to a process-wide list of engines, in which an Endpoint takes no part.
#pragma push_macro("uccl_engine_accept")
#pragma push_macro("uccl_engine_destroy")
#undef uccl_engine_accept
#undef uccl_engine_destroy

namespace tcpx {

using ::FifoItem;

// An endpoint's address as plain data. parse_metadata accepts its bytes.
struct EndpointInfo {
    char ip[INET_ADDRSTRLEN];
    uint16_t port;
    int gpu;
};

class Endpoint {
  public:
    // Listens on a free port, at WEFT_HOST or else at the address of the default route. num_cpus has no effect.
    // Throws std::runtime_error if it cannot listen, or if there is no secret.
    explicit Endpoint(uint32_t /*num_cpus*/ = 0) : engine_(weft_engine_create_reachable()) {
        if (!engine_) throw std::runtime_error(std::string("weft: ") + weft_last_error());
    }
    Endpoint(uint32_t local_gpu_idx, uint32_t num_cpus) : Endpoint(num_cpus) {
        if (weft_engine_set_gpu(engine_, int(local_gpu_idx)) == 0) gpu_ = int(local_gpu_idx);
    }
    Endpoint(const Endpoint &) = delete;
    Endpoint &operator=(const Endpoint &) = delete;

    // Cancels the transfers that have not ended. Afterwards no peer can access the registered memory.
    ~Endpoint() {
        for (const auto &[id, conn] : transfers_) weft_xfer_release(conn, id);
        for (uccl_conn_t *conn : conns_) uccl_engine_conn_destroy(conn);
        uccl_engine_destroy(engine_);
    }

    // The address for a peer's parse_metadata, in the format of weft.Endpoint in Python:
    // "WEP", version 1, address family (4 or 6), big-endian port, address. With a plugin, a GPU other than 0 follows
    // in decimal.
    std::vector<uint8_t> get_metadata() const {
        char *text = nullptr;  // "ip:port?device", with an IPv6 address in brackets.
        if (uccl_engine_get_metadata(engine_, &text) != 0 || !text) throw std::bad_alloc();
        const std::string address(text);
        std::free(text);
        const bool is_ipv6 = address[0] == '[';
        const size_t colon = address.rfind(':');
        const std::string ip = is_ipv6 ? address.substr(1, address.find_first_of("%]") - 1) : address.substr(0, colon);
        const int port = std::atoi(&address[colon + 1]);
        std::vector<uint8_t> metadata{'W', 'E', 'P', 1, uint8_t(is_ipv6 ? 6 : 4), uint8_t(port >> 8), uint8_t(port)};
        metadata.resize(kAddressAt + (is_ipv6 ? 16 : 4));
        inet_pton(is_ipv6 ? AF_INET6 : AF_INET, ip.c_str(), &metadata[kAddressAt]);
        if (gpu_ != 0 && !plugin().empty())
            for (const char digit : std::to_string(gpu_)) metadata.push_back(uint8_t(digit));
        return metadata;
    }
    std::vector<uint8_t> get_unified_metadata() const { return get_metadata(); }

    // The address, the port and the GPU index. Also accepts an EndpointInfo, and UCCL's forms of 10 and 22 bytes: address,
    // big-endian port, GPU as an int. Throws std::runtime_error for other bytes.
    static std::tuple<std::string, uint16_t, int> parse_metadata(const std::vector<uint8_t> &metadata) {
        const bool has_head = metadata.size() >= kAddressAt && std::memcmp(metadata.data(), "WEP\1", 4) == 0;
        if (!has_head) return parse_uccl_metadata(metadata);
        const size_t address_bytes = metadata[4] == 4 ? 4 : metadata[4] == 6 ? 16 : 0;
        if (address_bytes == 0 || metadata.size() < kAddressAt + address_bytes) throw not_metadata();
        const std::string gpu(metadata.begin() + kAddressAt + address_bytes, metadata.end());
        const bool is_number = gpu.size() <= 5 && gpu.find_first_not_of("0123456789") == std::string::npos;
        return {ip_of(&metadata[kAddressAt], address_bytes), uint16_t(metadata[5] << 8 | metadata[6]), is_number ? std::atoi(gpu.c_str()) : 0};
    }

    // With a plugin, fails if the peer has named another GPU than remote_gpu_idx.
    bool connect(const std::string &ip, int remote_gpu_idx, int port, uint64_t &conn_id) {
        uccl_conn_t *conn = uccl_engine_connect(engine_, ip.c_str(), "", port, false);
        const int gpu = conn && !plugin().empty() ? weft_conn_gpu(conn) : -1;
        if (gpu < 0 || gpu == remote_gpu_idx) return keep(conn, conn_id);
        uccl_engine_conn_destroy(conn);
        return fail("the peer uses GPU " + std::to_string(gpu) + ", not GPU " + std::to_string(remote_gpu_idx) + "; pass the GPU of its metadata");
    }

    // Waits for a peer, or until another thread calls stop_accept. remote_gpu_idx is 0 if the peer has named no GPU.
    bool accept(std::string &ip, int &remote_gpu_idx, uint64_t &conn_id) {
        char address[INET6_ADDRSTRLEN] = "";
        if (!keep(uccl_engine_accept(engine_, address, sizeof address, &remote_gpu_idx), conn_id)) return false;
        ip = address;
        remote_gpu_idx = std::max(weft_conn_gpu(find(conn_id)), 0);
        return true;
    }
    void stop_accept() { uccl_engine_stop_accept(engine_); }

    // The memory must stay mapped until dereg, which fails while a peer is accessing it.
    bool reg(const void *data, size_t size, uint64_t &mr_id) {
        return uccl_engine_reg(engine_, reinterpret_cast<uintptr_t>(data), size, &mr_id) == 0;
    }
    bool dereg(uint64_t mr_id) {
        if (uccl_engine_mr_destroy(engine_, mr_id) != 0) return false;
        const std::lock_guard<std::mutex> lock(mutex_);
        for (const auto &advertised : items_[mr_id]) grants_.erase(grant_of(advertised.second));
        items_.erase(mr_id);
        return true;
    }

    // Writes a FifoItem to `out`. Any peer that is given it can read and write the range, until dereg.
    bool advertise(uint64_t conn_id, uint64_t mr_id, const void *data, size_t size, void *out) {
        if (!find(conn_id)) return false;
        if (!out) return fail("the pointer for the item is null");
        const std::lock_guard<std::mutex> lock(mutex_);
        const Range range{reinterpret_cast<uintptr_t>(data), size};
        if (!items_.count(mr_id) || !items_[mr_id].count(range)) {
            FifoItem item;
            if (uccl_engine_prepare_fifo(engine_, mr_id, data, size, item.bytes) != 0) return false;
            items_[mr_id][range] = item;
            grants_.insert(grant_of(item));
        }
        serialize_fifo_item(items_[mr_id][range], static_cast<char *>(out));
        return true;
    }

    // Whether this endpoint advertised the item, and it is still valid. Reads are one-sided, so nothing is queued.
    bool queue_read_response(uint64_t conn_id, const FifoItem &item) {
        if (!find(conn_id)) return false;
        const std::lock_guard<std::mutex> lock(mutex_);
        return grants_.count(grant_of(item)) || fail("this endpoint did not advertise the item, or its memory was deregistered");
    }

    // Sends and receives are matched in order. Each transfer fails after 30 s plus 0.1 s per MB.
    bool send_async(uint64_t conn_id, uint64_t mr_id, const void *data, size_t size, uint64_t *transfer_id) {
        uccl_conn_t *conn = find(conn_id);
        return conn && uccl_engine_send(conn, mr_id, data, size, transfer_id) == 0 && track(conn, *transfer_id);
    }
    bool recv_async(uint64_t conn_id, uint64_t mr_id, void *data, size_t size, uint64_t *transfer_id) {
        uccl_conn_t *conn = find(conn_id);
        return conn && weft_post_recv(conn, mr_id, data, size, transfer_id) == 0 && track(conn, *transfer_id);
    }
    bool read_async(uint64_t conn_id, uint64_t mr_id, void *data, size_t size, const FifoItem &item, uint64_t *transfer_id) {
        uccl_conn_t *conn = find(conn_id);
        return conn && uccl_engine_read(conn, mr_id, data, size, item.bytes, transfer_id) == 0 && track(conn, *transfer_id);
    }

    // Never blocks. Returns false if the transfer failed; *is_done is then true too, so that polling loops end.
    // A transfer is forgotten once it has been reported as done.
    bool poll_async(uint64_t transfer_id, bool *is_done) {
        if (!is_done) return fail("the pointer is_done is null");
        *is_done = true;
        const std::lock_guard<std::mutex> lock(mutex_);
        const auto found = transfers_.find(transfer_id);
        if (found == transfers_.end()) return fail("transfer " + std::to_string(transfer_id) + " is unknown, or was reported as done");
        const int state = weft_xfer_state(found->second, transfer_id, 0);
        *is_done = state != 0;
        if (*is_done) {
            weft_xfer_release(found->second, transfer_id);
            transfers_.erase(found);
        }
        return state >= 0;
    }

    // Describes the network plugin. Empty if there is none; weft_last_error() then says why.
    std::string plugin() const {
        char *text = weft_engine_plugin(engine_);
        const std::string description(text ? text : "");
        std::free(text);
        return description;
    }

    // The bytes of this side's sends and reads that the plugin has carried.
    uint64_t plugin_bytes(uint64_t conn_id) {
        uccl_conn_t *conn = find(conn_id);
        return conn ? weft_conn_moved_bytes(conn, "tcpx") : 0;
    }

  private:
    using Range = std::pair<uintptr_t, size_t>;
    static constexpr size_t kAddressAt = 7;  // In metadata.
    static constexpr size_t kGrantAt = 12;   // In an item, after the range that uccl_engine_update_fifo may narrow.

    static std::runtime_error not_metadata() {
        return std::runtime_error("weft: these bytes are not an endpoint's metadata; pass all of its get_metadata()");
    }

    static std::string ip_of(const uint8_t *address, size_t size) {
        char ip[INET6_ADDRSTRLEN];
        return inet_ntop(size == 4 ? AF_INET : AF_INET6, address, ip, sizeof ip);
    }

    static std::tuple<std::string, uint16_t, int> parse_uccl_metadata(const std::vector<uint8_t> &metadata) {
        EndpointInfo info;
        if (metadata.size() == 10 || metadata.size() == 22) {
            const size_t port_at = metadata.size() - 6;
            std::memcpy(&info.gpu, &metadata[port_at + 2], sizeof info.gpu);
            return {ip_of(metadata.data(), port_at), uint16_t(metadata[port_at] << 8 | metadata[port_at + 1]), info.gpu};
        }
        if (metadata.size() != sizeof info) throw not_metadata();
        std::memcpy(&info, metadata.data(), sizeof info);
        in_addr address;
        if (!std::memchr(info.ip, 0, sizeof info.ip) || inet_pton(AF_INET, info.ip, &address) != 1) throw not_metadata();
        return {info.ip, info.port, info.gpu};
    }

    static std::string grant_of(const FifoItem &item) { return {item.bytes + kGrantAt, FIFO_SIZE - kGrantAt}; }

    static bool fail(const std::string &reason) {
        weft_set_last_error(reason.c_str());
        return false;
    }

    bool keep(uccl_conn_t *conn, uint64_t &conn_id) {
        if (!conn) return false;
        const std::lock_guard<std::mutex> lock(mutex_);
        conns_.push_back(conn);
        conn_id = conns_.size();
        return true;
    }

    uccl_conn_t *find(uint64_t conn_id) {
        const std::lock_guard<std::mutex> lock(mutex_);
        if (conn_id >= 1 && conn_id <= conns_.size()) return conns_[conn_id - 1];
        fail("connection " + std::to_string(conn_id) + " is unknown; use an ID from connect or accept");
        return nullptr;
    }

    bool track(uccl_conn_t *conn, uint64_t transfer_id) {
        const std::lock_guard<std::mutex> lock(mutex_);
        transfers_[transfer_id] = conn;
        return true;
    }

    uccl_engine_t *const engine_;
    int gpu_ = 0;
    std::mutex mutex_;
    std::vector<uccl_conn_t *> conns_;             // Connection n is at index n - 1. All last as long as the endpoint.
    std::map<uint64_t, uccl_conn_t *> transfers_;  // Transfer IDs are unique within an engine.
    // By registration. Programs advertise a range before every read, and each new item would take memory until dereg.
    std::map<uint64_t, std::map<Range, FifoItem>> items_;
    std::set<std::string> grants_;
};

}  // namespace tcpx

#pragma pop_macro("uccl_engine_destroy")
#pragma pop_macro("uccl_engine_accept")

#endif
