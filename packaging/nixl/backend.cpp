// The NIXL back end WEFT, on Weft's library for C. It moves bytes over the best transport that both agents have.
//
// A registration becomes one item, which travels in NIXL's metadata. A transfer narrows that item to each of its
// descriptors, and starts them as one vector. An agent that only serves needs no connection of its own.

#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <future>
#include <memory>
#include <mutex>
#include <stdexcept>
#include <string>
#include <unordered_map>
#include <vector>

#include "backend/backend_plugin.h"
#include "weft.h"

namespace {

// Transfers share a connection with the engine, so it outlives a disconnect until they are released.
using Connection = std::shared_ptr<uccl_conn_t>;

// NIXL passes on only a status, so the reason goes to stderr.
nixl_status_t failed(nixl_status_t status, const char *doing) {
    std::fprintf(stderr, "weft: %s failed: %s\n", doing, weft_last_error());
    return status;
}

struct Memory : nixlBackendMD {
    Memory() : nixlBackendMD(true) {}
    uccl_mr_t registration = 0;
    std::string item = std::string(WEFT_ITEM_BYTES, '\0');
};

struct Transfer : nixlBackendReqH {
    Connection connection;
    std::vector<uccl_mr_t> registrations;
    std::vector<void *> places;
    std::vector<size_t> sizes;
    std::string items;
    uint64_t number = 0;
    bool is_posted = false;
    // The notification that follows the bytes, until it is sent.
    bool notifies = false;
    std::string notification;

    // Cancels the transfer if it has not ended. NIXL may post the same handle again.
    void release() {
        if (is_posted) weft_xfer_release(connection.get(), number);
        is_posted = false;
    }
    ~Transfer() override { release(); }
};

class WeftBackend : public nixlBackendEngine {
public:
    explicit WeftBackend(const nixlBackendInitParams *parameters) : nixlBackendEngine(parameters) {
        engine_ = weft_engine_create_reachable();
        char *address = nullptr;
        if (!engine_ || uccl_engine_get_metadata(engine_, &address)) {
            failed(NIXL_ERR_BACKEND, "starting NIXL's back end");
            initErr = true;
            return;
        }
        address_ = address;
        peers_[localAgent] = std::make_shared<Peer>(address_);
        std::free(address);
    }

    ~WeftBackend() override {
        connecting_.clear();
        peers_.clear();
        if (engine_) uccl_engine_destroy(engine_);
    }

    bool supportsRemote() const override { return true; }
    bool supportsLocal() const override { return true; }
    bool supportsNotif() const override { return true; }
    nixl_mem_list_t getSupportedMems() const override { return {DRAM_SEG, VRAM_SEG}; }

    nixl_status_t registerMem(const nixlBlobDesc &range, const nixl_mem_t &, nixlBackendMD *&out) override {
        auto memory = std::make_unique<Memory>();
        if (uccl_engine_reg(engine_, range.addr, range.len, &memory->registration))
            return failed(NIXL_ERR_BACKEND, "registering memory");
        const auto *start = reinterpret_cast<const void *>(range.addr);
        if (uccl_engine_prepare_fifo(engine_, memory->registration, start, range.len, memory->item.data())) {
            const nixl_status_t status = failed(NIXL_ERR_BACKEND, "registering memory");
            uccl_engine_mr_destroy(engine_, memory->registration);
            return status;
        }
        out = memory.release();
        return NIXL_SUCCESS;
    }

    nixl_status_t deregisterMem(nixlBackendMD *meta) override {
        auto *memory = static_cast<Memory *>(meta);
        if (uccl_engine_mr_destroy(engine_, memory->registration)) return failed(NIXL_ERR_NOT_ALLOWED, "releasing memory");
        delete memory;
        return NIXL_SUCCESS;
    }

    nixl_status_t getPublicData(const nixlBackendMD *meta, std::string &item) const override {
        item = static_cast<const Memory *>(meta)->item;
        return NIXL_SUCCESS;
    }

    nixl_status_t loadRemoteMD(const nixlBlobDesc &range, const nixl_mem_t &, const std::string &,
                               nixlBackendMD *&out) override {
        if (range.metaInfo.size() != WEFT_ITEM_BYTES) return NIXL_ERR_INVALID_PARAM;
        auto memory = std::make_unique<Memory>();
        memory->item = range.metaInfo;
        out = memory.release();
        return NIXL_SUCCESS;
    }

    nixl_status_t loadLocalMD(nixlBackendMD *in, nixlBackendMD *&out) override {
        out = new Memory(*static_cast<Memory *>(in));
        return NIXL_SUCCESS;
    }

    nixl_status_t unloadMD(nixlBackendMD *meta) override {
        delete static_cast<Memory *>(meta);
        return NIXL_SUCCESS;
    }

    nixl_status_t getConnInfo(std::string &address) const override {
        address = address_;
        return NIXL_SUCCESS;
    }

    // An agent that was restarted has another address, and gets a new connection.
    nixl_status_t loadRemoteConnInfo(const std::string &agent, const std::string &address) override {
        const std::lock_guard lock(mutex_);
        if (auto &peer = peers_[agent]; !peer || peer->address != address) peer = std::make_shared<Peer>(address);
        return NIXL_SUCCESS;
    }

    nixl_status_t connect(const std::string &agent) override {
        return agent == localAgent || connection(agent) ? NIXL_SUCCESS : NIXL_ERR_REMOTE_DISCONNECT;
    }

    nixl_status_t disconnect(const std::string &agent) override {
        // Closing waits briefly for notifications, so it happens after the lock is released.
        const std::shared_ptr<Peer> last = find(agent);
        const std::lock_guard lock(mutex_);
        if (agent != localAgent) peers_.erase(agent);
        return NIXL_SUCCESS;
    }

    nixl_status_t prepXfer(const nixl_xfer_op_t &, const nixl_meta_dlist_t &local, const nixl_meta_dlist_t &remote,
                           const std::string &agent, nixlBackendReqH *&handle, const nixl_opt_b_args_t *) const override {
        auto transfer = std::make_unique<Transfer>();
        if (!(transfer->connection = connection(agent))) return NIXL_ERR_REMOTE_DISCONNECT;
        if (local.descCount() != remote.descCount()) return NIXL_ERR_INVALID_PARAM;
        for (int index = 0; index < local.descCount(); index++) {
            const auto &here = local[index], &there = remote[index];
            if (here.len != there.len) return NIXL_ERR_INVALID_PARAM;
            // An item is narrowed to at most 4 GiB, and NIXL joins neighbouring descriptors to larger ones.
            for (size_t done = 0; done < here.len; done += PART_BYTES_MAX) {
                const size_t size = std::min(here.len - done, PART_BYTES_MAX);
                std::string item = static_cast<Memory *>(there.metadataP)->item;
                if (uccl_engine_update_fifo(item.data(), there.addr + done, static_cast<uint32_t>(size)))
                    return failed(NIXL_ERR_INVALID_PARAM, "preparing a transfer");
                transfer->items += item;
                transfer->registrations.push_back(static_cast<Memory *>(here.metadataP)->registration);
                transfer->places.push_back(reinterpret_cast<void *>(here.addr + done));
                transfer->sizes.push_back(size);
            }
        }
        handle = transfer.release();
        return NIXL_SUCCESS;
    }

    nixl_status_t postXfer(const nixl_xfer_op_t &operation, const nixl_meta_dlist_t &, const nixl_meta_dlist_t &,
                           const std::string &, nixlBackendReqH *&handle, const nixl_opt_b_args_t *options) const override {
        auto &one = *static_cast<Transfer *>(handle);
        one.release();
        one.notifies = options && options->hasNotif;
        if (one.notifies) one.notification = options->notifMsg;
        if (const int count = static_cast<int>(one.sizes.size()); count > 0) {
            const auto start = [&](auto vector) {
                return vector(one.connection.get(), one.registrations.data(), one.places.data(), one.sizes.data(),
                              one.items.data(), count, &one.number);
            };
            if (operation == NIXL_READ ? start(uccl_engine_read_vector) : start(uccl_engine_write_vector))
                return failed(NIXL_ERR_BACKEND, "starting a transfer");
            one.is_posted = true;
        }
        return checkXfer(handle);
    }

    nixl_status_t checkXfer(nixlBackendReqH *handle) const override {
        auto &one = *static_cast<Transfer *>(handle);
        const int state = one.is_posted ? weft_xfer_state(one.connection.get(), one.number, 0) : 1;
        if (state == 0) return NIXL_IN_PROG;
        if (state < 0) return failed(NIXL_ERR_REMOTE_DISCONNECT, "a transfer");
        if (!one.notifies) return NIXL_SUCCESS;
        one.notifies = false;
        // The handle stays in progress until the peer has the notification.
        one.release();
        one.is_posted = notify(one.connection, one.notification, &one.number) == NIXL_SUCCESS;
        return one.is_posted ? checkXfer(handle) : NIXL_ERR_REMOTE_DISCONNECT;
    }

    nixl_status_t releaseReqH(nixlBackendReqH *handle) const override {
        delete static_cast<Transfer *>(handle);
        return NIXL_SUCCESS;
    }

    // Never waits for the peer: engines call this from their scheduler, also for a peer that hangs.
    nixl_status_t genNotif(const std::string &agent, const std::string &message) const override {
        const std::shared_ptr<Peer> peer = find(agent);
        if (!peer) return NIXL_ERR_REMOTE_DISCONNECT;
        {
            const std::lock_guard lock(peer->mutex);
            if (peer->connection) return notify(peer->connection, message, nullptr);
            if (peer->unsent.size() >= UNSENT_MAX) return NIXL_ERR_REMOTE_DISCONNECT;
            peer->unsent.push_back(message);
            if (peer->unsent.size() > 1) return NIXL_SUCCESS;
        }
        const auto made = std::async(std::launch::async, [this, peer] { return bool(connection(*peer)); }).share();
        {
            const std::lock_guard lock(mutex_);
            std::erase_if(connecting_, [](const auto &one) { return is_ready(one, {}); });
            connecting_.push_back(made);
        }
        return is_ready(made, REFUSAL_WAIT) && !made.get() ? NIXL_ERR_REMOTE_DISCONNECT : NIXL_SUCCESS;
    }

    nixl_status_t getNotifs(notif_list_t &list) override {
        char *name, *message;
        size_t name_size, message_size;
        while (uccl_engine_get_notif_v(engine_, &name, &name_size, &message, &message_size) == 1) {
            list.emplace_back(std::string(name, name_size), std::string(message, message_size));
            std::free(name);
            std::free(message);
        }
        return NIXL_SUCCESS;
    }

private:
    static constexpr size_t PART_BYTES_MAX = size_t{1} << 30;

    // Most notifications that wait for a connection.
    static constexpr size_t UNSENT_MAX = 1024;
    // Long enough to learn that nothing listens at a peer's address.
    static constexpr std::chrono::milliseconds REFUSAL_WAIT{20};

    struct Peer {
        explicit Peer(std::string at) : address(std::move(at)) {}
        // As "host:port?device".
        const std::string address;
        // Held while connecting, and locked before `mutex`, which guards the rest.
        std::mutex connecting;
        std::mutex mutex;
        Connection connection;
        std::vector<std::string> unsent;
    };

    static bool is_ready(const std::shared_future<bool> &result, std::chrono::milliseconds wait) {
        return result.wait_for(wait) == std::future_status::ready;
    }

    nixl_status_t notify(const Connection &to, const std::string &message, uint64_t *transfer) const {
        if (weft_post_notif(to.get(), localAgent.data(), localAgent.size(), message.data(), message.size(), transfer))
            return failed(NIXL_ERR_REMOTE_DISCONNECT, "a notification");
        return NIXL_SUCCESS;
    }

    std::shared_ptr<Peer> find(const std::string &agent) const {
        const std::lock_guard lock(mutex_);
        const auto found = peers_.find(agent);
        return found == peers_.end() ? nullptr : found->second;
    }

    // The connection to an agent, made at its first use; empty if the agent is unknown or does not answer.
    Connection connection(const std::string &agent) const {
        const std::shared_ptr<Peer> peer = find(agent);
        return peer ? connection(*peer) : nullptr;
    }

    // Sends the notifications that have waited for it. If connecting fails, they are dropped.
    Connection connection(Peer &peer) const {
        const std::lock_guard alone(peer.connecting);
        if (peer.connection) return peer.connection;
        const std::string address = peer.address.substr(0, peer.address.find('?'));
        const size_t colon = address.rfind(':');
        std::string host = address.substr(0, colon);
        if (host.starts_with('[')) host = host.substr(1, host.size() - 2);
        const int port = colon == std::string::npos ? -1 : std::atoi(address.c_str() + colon + 1);
        uccl_conn_t *made = uccl_engine_connect(engine_, host.c_str(), "", port, false);
        const std::lock_guard lock(peer.mutex);
        if (made) {
            peer.connection.reset(made, uccl_engine_conn_destroy);
            for (const std::string &message : peer.unsent) notify(peer.connection, message, nullptr);
        } else {
            failed(NIXL_ERR_REMOTE_DISCONNECT, "connecting");
        }
        peer.unsent.clear();
        return peer.connection;
    }

    uccl_engine_t *engine_ = nullptr;
    std::string address_;
    mutable std::mutex mutex_;
    mutable std::unordered_map<std::string, std::shared_ptr<Peer>> peers_;
    // Destroying one waits for its thread.
    mutable std::vector<std::shared_future<bool>> connecting_;
};

}  // namespace

extern "C" NIXL_PLUGIN_EXPORT nixlBackendPlugin *nixl_plugin_init() {
    return nixlBackendPluginCreator<WeftBackend>::create(NIXL_PLUGIN_API_VERSION, "WEFT", "1", {}, {DRAM_SEG, VRAM_SEG});
}

extern "C" NIXL_PLUGIN_EXPORT void nixl_plugin_fini() {}
