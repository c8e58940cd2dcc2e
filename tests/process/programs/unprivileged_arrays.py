"""Starts a cluster, and passes mappings of it to calls that hand their memory to the kernel."""

import errno
import io
import os
import secrets

import numpy as np

import weft
from weft.cli.demo.cluster import OWN_SETTINGS, start_coordinator, start_node
from weft.cli.demo.crew import Crew

CONTENT = np.arange(1 << 20)

os.environ["WEFT_TRANSPORT"] = "tcp"
with Crew({"WEFT_SECRET": (secret := secrets.token_hex(32))}, without=OWN_SETTINGS) as crew:
    url = start_coordinator(crew)
    for name in "ab":
        start_node(crew, name, url, 64 << 20)
    with weft.connect(url, secret=secret) as cluster:
        x, y = (cluster.array(name, CONTENT.shape, CONTENT.dtype, replicas=2) for name in "xy")
        x[:] = CONTENT
        y[:] = x.seal().map()
        cluster.share("v", y.seal().map())
        cluster.share("w", cluster.shared("v"))
        assert np.array_equal(cluster.shared("w"), CONTENT)
        with cluster.region("out", CONTENT.nbytes).attach("exclusive") as memory:
            assert np.array_equal(y.read(out=memory.numpy(CONTENT.dtype)), CONTENT)
        np.save("saved.npy", x.map())
        assert np.array_equal(np.load("saved.npy"), CONTENT)
        with io.FileIO("raw", "w") as file:
            try:
                written = file.write(x.map())
            except OSError as error:
                written = {errno.EFAULT: 0}[error.errno]
        assert np.array_equal(np.fromfile("raw", "u1"), CONTENT.view("u1")[:written])
        assert y.region.layout.generation == 1, "a replica was given up"
print("right")
