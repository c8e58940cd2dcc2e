"""Forks with a connection between two endpoints, and prints what child and parent can do with them.

Run as `forked.py use|leave TRANSPORT`: the child uses what it inherited, or just ends.
"""

import os
import sys

import weft
from weft.dataplane.endpoint import Endpoint
from weft.model.errors import WeftError

SIZE = 1 << 16
USED, LEFT = b"used", b"left"

what, transport = sys.argv[1:]
owner = Endpoint.listen(secret=b"tests", transport=transport)
other = Endpoint.listen(secret=b"tests", transport=transport)
buffer = bytearray(os.urandom(SIZE))
registration = owner.register(buffer)
advert = registration.advertise()
peer, back = other.connect(owner.metadata), owner.accept(timeout=2)
under_way = peer.recv(bytearray(10), timeout=20)
child = os.fork()
if child == 0:
    if what == "leave":
        sys.exit(0)
    calls = {
        "read_now": lambda: peer.read_now(advert, bytearray(SIZE)),
        "read": lambda: peer.read(advert, bytearray(SIZE)),
        "notify": lambda: peer.notify(b"name", b"content"),
        "ask": lambda: peer.ask(1 << 40, b"anybody?"),
        "wait": under_way.wait,
        "accept": lambda: owner.accept(timeout=0.01),
        "register": lambda: owner.register(bytearray(1)),
        "connect": lambda: other.connect(owner.metadata),
    }
    for name, call in calls.items():
        try:
            call()
            print(name, "worked", flush=True)
        except WeftError as error:
            print(name, error.code, "parent" in str(error), flush=True)
    under_way.cancel()
    registration.release()
    peer.close()
    other.close()
    owner.close()
    with weft.Endpoint(secret=b"tests") as own, own.connect(owner.metadata) as again:
        into = bytearray(SIZE)
        again.read_now(advert, into)
        print("an own endpoint", into == buffer, flush=True)
    sys.exit(0)
while True:
    into = bytearray(SIZE)
    peer.read_now(advert, into)
    assert into == buffer, "a read returned other bytes"
    if os.waitpid(child, os.WNOHANG) == (child, 0):
        break
assert peer.read(advert, into).wait() == SIZE
assert back is not None
back.send(b"0123456789").wait()
assert under_way.wait() == 10
peer.notify(b"name", b"content").wait()
assert [notice.content for notice in owner.notifications(timeout=2)] == [b"content"]
registration.release()
other.close()
owner.close()
print("the parent went on", flush=True)
