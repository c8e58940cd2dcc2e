"""A node that gets a signal in the middle of a restart: interrupted_node.py SIGNAL STEP [FLAGS].

The steps are the moments before and after each message that it sends or receives, counted from 0.
"""

import itertools
import signal
import sys
import time

from weft.agent.__main__ import node
from weft.runtime.local_channel import LocalChannel

steps = itertools.count()


def step():
    if next(steps) == int(sys.argv[2]):
        # To this thread, which would otherwise continue until another one has received it.
        signal.raise_signal(signal.Signals[sys.argv[1]])
        time.sleep(1)  # The event loop handles SIGINT meanwhile.


def interrupted(method):
    def call(*arguments):
        step()
        result = method(*arguments)
        step()
        return result

    return call


LocalChannel.send, LocalChannel.receive = interrupted(LocalChannel.send), interrupted(LocalChannel.receive)
node(sys.argv[3:])
