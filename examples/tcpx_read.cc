// One tcpx::Endpoint reads the memory of another. Both are in one process for brevity.
// docs/reference/originals.md shows how to build and run it.
#include <tcpx_engine.h>

#include <iostream>

static void check(bool is_ok) {
    if (!is_ok) throw std::runtime_error(weft_last_error());
}

int main() {
    char message[] = "hello", copy[sizeof message] = "";
    tcpx::Endpoint owner, reader;

    // Between processes, send the metadata and the item through any channel.
    auto [ip, port, gpu] = tcpx::Endpoint::parse_metadata(owner.get_metadata());
    uint64_t to_owner, to_reader, message_mr, copy_mr, transfer;
    check(reader.connect(ip, gpu, port, to_owner) && owner.accept(ip, gpu, to_reader));

    tcpx::FifoItem item;
    check(owner.reg(message, sizeof message, message_mr));
    check(owner.advertise(to_reader, message_mr, message, sizeof message, &item));

    check(reader.reg(copy, sizeof copy, copy_mr));
    check(reader.read_async(to_owner, copy_mr, copy, sizeof copy, item, &transfer));
    for (bool is_done = false; !is_done;) check(reader.poll_async(transfer, &is_done));
    std::cout << copy << " from the other endpoint\n";
}
