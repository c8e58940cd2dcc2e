"""Programs cap what their machine's lender lends, for as long as they run."""

import os
import secrets
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing

import pytest

from weft.runtime.lending_caps import LendingCaps, cap_lending, caps_socket_name

SECRET = secrets.token_bytes(16)
NAME = caps_socket_name(SECRET, "ada")
HOLDER = """
import os, sys
from weft.runtime.lending_caps import cap_lending
os.seteuid(int(sys.argv[2]))
with cap_lending(sys.argv[1], 5):
    print(flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def caps() -> Iterator[LendingCaps]:
    with closing(LendingCaps(NAME)) as made:
        yield made


def test_lowest_cap_holds_until_its_block_ends(caps: LendingCaps) -> None:
    with cap_lending(NAME, 1 << 40):
        with cap_lending(NAME, 0):
            assert [caps.lowest(), caps.lowest()] == [0, 0]
        assert caps.lowest() == 1 << 40
    assert caps.lowest() is None


@pytest.mark.parametrize("is_own_user", [True, False])
def test_cap_is_only_for_the_own_user_and_ends_with_a_killed_program(caps: LendingCaps, is_own_user: bool) -> None:
    if not is_own_user and os.geteuid() != 0:
        pytest.skip("needs root to become another user")
    command = [sys.executable, "-c", HOLDER, NAME, str(os.geteuid() if is_own_user else 65534)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"\n"
        assert caps.lowest() == (5 if is_own_user else None)
        holder.kill()
    assert caps.lowest() is None


def test_short_record_sets_no_cap(caps: LendingCaps) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        connection.connect(f"\0{NAME}")
        connection.send(b"0")
        assert caps.lowest() is None


def test_cap_for_a_node_without_a_lender_reaches_no_other(caps: LendingCaps) -> None:
    with cap_lending(caps_socket_name(SECRET, "login"), 0):
        assert caps.lowest() is None
