"""Keeps one of everything open, and uses it all for each line of input: across_rotation.py NAME [SECRET]."""

import os
import sys
import time

import numpy

import weft

name = sys.argv[1]
cluster = weft.connect(secret=sys.argv[2] if sys.argv[2:] else None)
array, cache, events = cluster.array(name, 1 << 20, "u1"), cluster.cache(name), weft.Client().events()
source, target = numpy.zeros(4096, "u1"), numpy.zeros(4096, "u1")
with (
    cluster.region(f"{name}-mapped", size="4MiB").attach("exclusive") as memory,
    weft.Endpoint() as server,
    weft.Endpoint() as client,
):
    peer = client.connect(server.metadata)
    back = server.accept(timeout=30)
    sent = server.register(source)
    advert = sent.advertise()
    print("listening at", server.metadata.hex())
    for number, _ in enumerate(sys.stdin, 1):
        assert (array[:] == number - 1).all()
        array[:] = source[:] = number
        assert memory.read(number << 19, 1) == b"\0"
        memory.write(number << 19, b"x")
        memory.flush()
        content = os.urandom(1000)
        assert cluster.get(cluster.put(content, replicas=1)) == content
        while not (cache.write("key", content) and cache.read("key") == content):
            time.sleep(0.1)  # On a busy machine, a late reply is a miss.
        peer.read(advert, target).wait()
        assert (target == number).all()
        source[:] = 0
        sending = back.send(source)
        peer.recv(target).wait()
        sending.wait()
        assert not target.any()
        cluster.region(marker := f"{name}-{number}", size=1).delete()
        next(one for one in events if getattr(one.event, "name", None) == marker)
        print("round", number)
