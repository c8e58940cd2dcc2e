"""Starts a cluster, and passes mappings of it to calls that hand their memory to the kernel."""

import errno
import io
import os
import pickle
import secrets

import numpy as np

import weft
from weft.cli.demo.cluster import start_coordinator, start_node
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS

CONTENT = np.arange(9 << 17)
PAGED = "8MiB"
"""A copy of the content does not fit into this."""

os.environ["WEFT_TRANSPORT"] = "tcp"
with Crew({"WEFT_SECRET": (secret := secrets.token_hex(32))}, without=OWN_SETTINGS) as crew:
    url = start_coordinator(crew)
    for name in "ab":
        start_node(crew, name, url, 128 << 20)
    with weft.connect(url, secret=secret) as cluster:
        x, y = (cluster.array(name, CONTENT.shape, CONTENT.dtype, replicas=2) for name in "xy")
        x[:] = CONTENT
        y[:] = x.seal().map(local=PAGED)
        cluster.share("v", y.seal().map(local=PAGED))
        cluster.share("w", cluster.shared("v", local=PAGED))
        assert np.array_equal(cluster.shared("w"), CONTENT)
        with cluster.region("out", CONTENT.nbytes).attach("exclusive") as memory:
            assert np.array_equal(y.read(out=memory.numpy(CONTENT.dtype)), CONTENT)
        np.save("saved.npy", x.map(local=PAGED))
        assert np.array_equal(np.load("saved.npy"), CONTENT)
        with io.FileIO("raw", "w") as file:
            try:
                written = file.write(x.map(local=PAGED))
            except OSError as error:
                written = {errno.EFAULT: 0}[error.errno]
        assert np.array_equal(np.fromfile("raw", "u1"), CONTENT.view("u1")[:written])
        cluster.share("d", {"a": CONTENT})
        for value in (x.map(), cluster.shared("d")["a"], cluster.shared("d", local="16MiB")["a"]):
            with io.FileIO("raw", "w") as file:
                assert file.write(value) == CONTENT.nbytes
            with open("pickle", "w+b") as file:  # noqa: PTH123
                pickle.dump(np.asarray(value), file, protocol=5)
                file.seek(0)
                assert np.array_equal(pickle.load(file), CONTENT)
            assert not value.flags.writeable
        assert y.region.layout.generation == 1, "a replica was given up"
print("right")
