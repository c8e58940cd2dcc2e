"""A peer that the strict plugin kills or stops: `plugin_peer.py ACTION`. It takes one order for each line of its input.

`STEP` arms the plugin, and shares a buffer of ones. `STEP OPERATION METADATA ADVERT` arms it, and reads or writes the
advert with twos. An empty line ends either order.
"""

import os
import sys
from pathlib import Path

from harness.net_plugins.strict import Action, StrictPlugin
from weft.dataplane.endpoint import Advert, Endpoint

SIZE = (1 << 20) + 4099


def main() -> None:
    plugin = StrictPlugin(Path(os.environ["WEFT_NET_PLUGIN"]))
    while line := sys.stdin.readline():
        step, *order = line.split()
        with Endpoint.listen(secret=b"tests", transport="tcpx") as endpoint:
            plugin.arm(int(step), Action[sys.argv[1]])
            if order:
                peer, advert = endpoint.connect(bytes.fromhex(order[1])), Advert(bytes.fromhex(order[2]))
                buffer = bytearray(b"\2") * SIZE
                (peer.read_now if order[0] == "read" else peer.write_now)(advert, buffer)
                print(*set(buffer), flush=True)
            else:
                advert = endpoint.register(bytearray(b"\1") * SIZE).advertise()
                print(endpoint.metadata.hex(), advert.encode().hex(), flush=True)
            sys.stdin.readline()
            has_fired = plugin.disarm()
        print(has_fired, plugin.open_objects, flush=True)


if __name__ == "__main__":
    main()
