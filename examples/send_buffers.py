"""Send an array to a named peer and receive a reply.

weft up
python examples/send_buffers.py receiver     # in one terminal
python examples/send_buffers.py sender       # in another, on any machine in the cluster
"""

import sys

import numpy as np

import weft

SHAPE, WEIGHTS, GRADIENT = (1024, 1024), 1, 2


def receive(member: weft.Member) -> None:
    """Accept a sender, receive its weights, and reply with a gradient."""
    print("waiting for a sender", flush=True)
    peer = member.accept(timeout=60)
    if peer is None:
        sys.exit("no sender connected within a minute")
    weights = np.empty(SHAPE, "f4")
    size_bytes = peer.recv(weights, tag=WEIGHTS).wait()
    print(f"received {size_bytes} bytes from {peer.name}; the sum is {weights.sum():.0f}", flush=True)
    peer.send(weights * 2, tag=GRADIENT).wait()


def send(member: weft.Member) -> None:
    """Find the receiver, send it an array, and wait for the reply."""
    peer = member.peer("receiver")
    peer.send(np.ones(SHAPE, "f4"), tag=WEIGHTS).wait()
    reply = np.empty(SHAPE, "f4")
    peer.recv(reply, tag=GRADIENT).wait()
    print(f"the reply's sum is {reply.sum():.0f}")


if __name__ == "__main__":
    if sys.argv[1:2] not in (["receiver"], ["sender"]):
        sys.exit(__doc__)
    name = sys.argv[1]
    with weft.connect() as cluster, cluster.join(name) as member:
        receive(member) if name == "receiver" else send(member)
