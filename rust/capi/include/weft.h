/* Weft's transfers for C: the uccl API, with the function names of uccl_engine.
 *
 * Handles are opaque. Calls that return int return 0 on success and -1 on failure; weft_last_error() then gives the
 * reason, for the calling thread. Every wait has a time limit. weft_xfer_state, which uccl_engine does not have, tells
 * whether a transfer is in progress, done or failed; the last two are final.
 *
 * Both sides need the same secret, in WEFT_SECRET or in the file that WEFT_SECRET_FILE names; on a machine
 * of a cluster they find it by themselves. They use TLS if
 * WEFT_TLS_CA, WEFT_TLS_CERT and WEFT_TLS_KEY name files. The other side may also be a weft.Endpoint in Python.
 * WEFT_TRANSPORT=tcp disables all transports but TCP.
 * Link with -lweft.
 */
#ifndef WEFT_H
#define WEFT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define WEFT_ITEM_BYTES 64
/* Size of each field of a fixed-size notification, and of an IPC description. */
#define WEFT_MESSAGE_BYTES 256
#define WEFT_IPC_INFO_BYTES 128

typedef struct uccl_engine uccl_engine_t;
typedef struct uccl_conn uccl_conn_t;
typedef uint64_t uccl_mr_t;

/* A fixed-size notification. Each field ends at its last non-zero byte. */
typedef struct notify_msg {
    char name[WEFT_MESSAGE_BYTES];
    char msg[WEFT_MESSAGE_BYTES];
} notify_msg_t;

/* Creates an endpoint at WEFT_HOST, by default 127.0.0.1. The arguments have no effect. Returns NULL if it cannot listen, or
 * if there is no secret. */
uccl_engine_t *uccl_engine_create(int num_cpus, bool in_python);
/* The same, but by default at the address of the interface with the default route, where other machines reach it. */
uccl_engine_t *weft_engine_create_reachable(void);
/* Destroys an endpoint; its connections must not be used afterwards. */
void uccl_engine_destroy(uccl_engine_t *engine);

/* The address on which it listens, as "ip:port?device". Free it with free(). */
int uccl_engine_get_metadata(uccl_engine_t *engine, char **metadata);

/* Connects. remote_gpu and same_process have no effect. Returns NULL if the peer does not answer in time. */
uccl_conn_t *uccl_engine_connect(uccl_engine_t *engine, const char *ip, const char *remote_gpu, int port,
                                 bool same_process);
/* Waits for the next peer that connects here. Returns NULL once accepting was stopped. */
uccl_conn_t *uccl_engine_accept(uccl_engine_t *engine, char *ip, size_t ip_size, int *remote_gpu);
int uccl_engine_start_listener(uccl_conn_t *conn);
int uccl_engine_stop_accept(uccl_engine_t *engine);
void uccl_engine_conn_destroy(uccl_conn_t *conn);
/* Whether bytes are transferred without a network. */
bool uccl_engine_conn_is_local(uccl_conn_t *conn);
/* Always -1: a connection uses several sockets, which the engine opens and closes as needed. Poll with
 * uccl_engine_xfer_status. */
int uccl_engine_get_sock_fd(uccl_conn_t *conn);

/* Registers memory, which must stay mapped until mr_destroy. Registration numbers are never reused. */
int uccl_engine_reg(uccl_engine_t *engine, uintptr_t data, size_t size, uccl_mr_t *mr);
/* Ends a registration and withdraws its items. Returns -1 and keeps it while a peer is still accessing the memory. */
int uccl_engine_mr_destroy(uccl_engine_t *engine, uccl_mr_t mr);

/* Makes a 64-byte item for part of a registration, valid as long as that; and narrows an item to part of its range. */
int uccl_engine_prepare_fifo(uccl_engine_t *engine, uccl_mr_t mr, const void *data, size_t size, char *item);
int uccl_engine_update_fifo(char *item, uint64_t address, uint32_t size);

/* Lets every peer ask for items of a registration by their addresses, until it ends. */
int weft_share(uccl_engine_t *engine, uccl_mr_t mr);
/* Asks the peer for the items of `count` ranges that it shares, each an address and a size. The items are contiguous. */
int weft_request_items(uccl_conn_t *conn, const uint64_t (*ranges)[2], size_t count, char *items);

/* Additional data that a process on the same host needs to access memory at `address`: none, because the engine selects
 * the transport itself. So has_ipc is false, and the WEFT_IPC_INFO_BYTES of ipc_info are zero. Returns -1 if an
 * argument is NULL or the memory is not registered. */
int uccl_engine_get_ipc_info(uccl_engine_t *engine, uintptr_t address, char *ipc_info, bool *has_ipc);
/* Always -1: there is no IPC description to narrow. Narrow the item instead (uccl_engine_update_fifo). */
int uccl_engine_update_ipc_info(char *ipc_info, uintptr_t address, uintptr_t base, size_t size);

/* Starts a transfer, and returns its number at once. */
int uccl_engine_read(uccl_conn_t *conn, uccl_mr_t mr, void *data, size_t size, const char *item, uint64_t *transfer);
int uccl_engine_write(uccl_conn_t *conn, uccl_mr_t mr, const void *data, size_t size, const char *item,
                      uint64_t *transfer);
/* The same for several ranges. Nothing is written unless the owner accepts every item. The items are contiguous. */
int uccl_engine_read_vector(uccl_conn_t *conn, const uccl_mr_t *mrs, void *const *data, const size_t *sizes,
                            const char *items, int count, uint64_t *transfer);
int uccl_engine_write_vector(uccl_conn_t *conn, const uccl_mr_t *mrs, const void *const *data, const size_t *sizes,
                             const char *items, int count, uint64_t *transfer);
/* Starts a send to the peer's next uccl_engine_recv; sends and receives are matched in order. */
int uccl_engine_send(uccl_conn_t *conn, uccl_mr_t mr, const void *data, size_t size, uint64_t *transfer);
/* The same for several ranges, as one transfer: each range is matched with a receive of its own, in order. */
int uccl_engine_send_vector(uccl_conn_t *conn, const uccl_mr_t *mrs, const void *const *data, const size_t *sizes,
                            int count, uint64_t *transfer);
/* Waits for the peer's next send, of at most max_size bytes. Returns -1 if none arrives in time. */
int uccl_engine_recv(uccl_conn_t *conn, uccl_mr_t mr, void *data, size_t max_size);
/* The same without waiting: sets *transfer for weft_xfer_state and weft_xfer_release. */
int weft_post_recv(uccl_conn_t *conn, uccl_mr_t mr, void *data, size_t max_size, uint64_t *transfer);
/* Whether the transfer has ended; weft_xfer_state tells how. */
bool uccl_engine_xfer_status(uccl_conn_t *conn, uint64_t transfer);

/* 0: in progress; 1: done; -1: failed (see weft_last_error) or unknown. Waits up to wait_ms for the end. */
int weft_xfer_state(uccl_conn_t *conn, uint64_t transfer, uint64_t wait_ms);
/* Releases a transfer. If it has not ended, it is cancelled. */
void weft_xfer_release(uccl_conn_t *conn, uint64_t transfer);

/* Sends a notification of any size; the peer has it when this returns. */
int uccl_engine_send_notif_v(uccl_conn_t *conn, const char *name, size_t name_size, const void *message,
                             size_t message_size);
/* Starts a notification and returns at once; it copies both parts. It sets *transfer for weft_xfer_state and
 * weft_xfer_release. If transfer is NULL, nothing is to be released, and the call fails if an earlier such notification has
 * failed or 1024 are unconfirmed. */
int weft_post_notif(uccl_conn_t *conn, const char *name, size_t name_size, const void *message, size_t message_size,
                    uint64_t *transfer);
/* Takes the oldest notification; free both parts with free(). Returns 1 if there was one, 0 if not. */
int uccl_engine_get_notif_v(uccl_engine_t *engine, char **name, size_t *name_size, char **message,
                            size_t *message_size);

/* Sends a fixed-size notification: at most 255 bytes of name and 256 bytes of message. */
int uccl_engine_send_notif(uccl_conn_t *conn, const notify_msg_t *message);
/* Takes up to `count` notifications, oldest first, padded with zeros, and returns their number. Stops before one that
 * does not fit. If that is the oldest, returns -1: take it with uccl_engine_get_notif_v. */
int uccl_engine_get_notifs(uccl_engine_t *engine, notify_msg_t *messages, int count);

/* Memory whose missing pages come from other machines.
 *
 * Each machine maps the same number of bytes and starts a pager over them, under a number of its own. The first touch of
 * a page without an owner claims it, and it starts as zeros. A page of another node is fetched from there when it is
 * touched. Linux 5.10. Without userfaultfd, it installs a SIGSEGV handler. */
typedef struct weft_pager weft_pager_t;
#define WEFT_PAGE_UNOWNED (-1)

/* Handles the page faults of `size` bytes from `base`, whole pages of 4096 bytes that stay mapped until weft_pager_stop.
 * Pages that were touched before keep their content. Peers read the memory at WEFT_HOST (127.0.0.1) and weft_pager_port.
 * cluster_id is that of the coordinator's GET /cluster, or NULL to form a cluster with all who have the same secret.
 * Without a coordinator it is not coherent: a fetched page is a private copy. So weft_pager_set_peer fails unless
 * WEFT_PAGER_SHARING is "off". Returns NULL on failure. */
weft_pager_t *weft_start_pager(void *base, size_t size, uint32_t node_id, const char *cluster_id);
/* As weft_start_pager, for node `node_id` of the `total_nodes` in a coordinator's cluster: registers this node's address
 * there, and looks up the others'. coordinator_url is like "http://10.0.0.1:8080", a comma-separated list of such, or
 * NULL for WEFT_COORDINATOR. The pager follows a failover between coordinators. The node
 * must be in the cluster already, for example by POST /nodes. Without WEFT_HOST it listens at the address that reaches the
 * coordinator. Pagers with the same size, total_nodes and WEFT_PAGER_RANGE share their pages: every read sees the last write,
 * and no owner needs to be set. WEFT_PAGER_SHARING selects another mode. Pages come by RDMA where both ends have a device
 * (WEFT_RDMA). */
weft_pager_t *weft_join_pager(void *base, size_t size, uint32_t node_id, uint32_t total_nodes,
                              const char *coordinator_url);
/* Ends the pager, after handing the shared pages that only it has to another. Fails if none takes them.
 * Pages that are here stay; touching one that was never fetched from its owner is then SIGBUS. */
int weft_pager_stop(weft_pager_t *pager);

/* The port at which peers read this memory. Make it known to them, for example by POST /nodes/{id}/endpoint. */
int weft_pager_port(weft_pager_t *pager);
/* Sets a peer's address. The first fault that needs the peer connects to it. After weft_start_pager, or as the only node,
 * this needs WEFT_PAGER_SHARING=off. */
int weft_pager_set_peer(weft_pager_t *pager, uint32_t node_id, const char *ip, int port);

/* The node that owns a page; WEFT_PAGE_UNOWNED; or less than that for a wrong page, or if a peer does not respond. */
int64_t weft_pager_owner(weft_pager_t *pager, uint64_t page);
/* Sets the owner of a page that was not touched here yet, for this process. In a coherent range, it claims an unowned
 * page for this node, and otherwise only checks the owner. */
int weft_pager_set_owner(weft_pager_t *pager, uint64_t page, int64_t node_id);
/* How many faults were answered here, and by peers. Each may be NULL. */
int weft_pager_faults(weft_pager_t *pager, uint64_t *local, uint64_t *remote);

/* With WEFT_TRANSPORT=tcpx, large transfers use an NCCL network plugin. Returns a description of it, which the caller
 * frees, or NULL if there is none; weft_last_error() then says why. */
char *weft_engine_plugin(uccl_engine_t *engine);
/* Names the engine's GPU, 0 to 65535, for peers and for the plugin. Call it before connecting. */
int weft_engine_set_gpu(uccl_engine_t *engine, int gpu);
/* Asks the peer for the GPU that it has named. Returns -1 if it tells none. */
int weft_conn_gpu(uccl_conn_t *conn);
/* The bytes that this side has read, written and sent over a transport: "ipc", "rdma", "tcp", or "tcpx" for the plugin. */
uint64_t weft_conn_moved_bytes(uccl_conn_t *conn, const char *transport);

/* Why the calling thread's last call failed; valid until its next call. */
const char *weft_last_error(void);
/* Sets that reason, for wrappers such as tcpx_engine.h that check arguments themselves. */
void weft_set_last_error(const char *reason);

#ifdef __cplusplus
}
#endif

#endif
