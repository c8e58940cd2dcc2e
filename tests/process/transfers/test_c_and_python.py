"""Transfers between a C program and a Python program."""

import ctypes
import mmap
import os
import shutil
import subprocess
from pathlib import Path

import httpx
import pytest

import weft
from harness.gpu.driver import VARIABLE, Driver, GpuArray
from tests.rust_libraries import built_library
from weft.cli.demo.cluster import start_coordinator
from weft.cli.demo.crew import Crew
from weft.client.transfers.uccl import Endpoint
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS
from weft.model.grant import http_token

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[3]
CRATES = ("capi", "cuda", "engine", "net-plugin", "pager", "paging", "sys", "transport", "unpack", "verbs", "wire")

# What a C program does with the calls of weft.h: it reads the buffer that an item names, changes it, and writes it
# back.
READER = """
import ctypes, sys
from ctypes import byref, c_size_t, c_uint64, c_void_p
weft = ctypes.CDLL(sys.argv[1])
weft.uccl_engine_create.restype = weft.uccl_engine_connect.restype = c_void_p
weft.weft_last_error.restype = ctypes.c_char_p
item, port, mr, transfer = bytes.fromhex(sys.argv[3]), int(sys.argv[2]), c_uint64(), c_uint64()
def done(answer):
    assert answer == 0, weft.weft_last_error()
    assert weft.weft_xfer_state(conn, transfer, c_uint64(10_000)) == 1, weft.weft_last_error()
engine = c_void_p(weft.uccl_engine_create(1, False))
conn = c_void_p(weft.uccl_engine_connect(engine, b"127.0.0.1", b"", port, False))
assert conn, weft.weft_last_error()
own = ctypes.create_string_buffer(8)
assert weft.uccl_engine_reg(engine, c_size_t(ctypes.addressof(own)), c_size_t(8), byref(mr)) == 0
done(weft.uccl_engine_read(conn, mr, own, c_size_t(8), item, byref(transfer)))
print("read", own.raw.decode(), flush=True)
own.raw = own.raw.upper()
done(weft.uccl_engine_write(conn, mr, own, c_size_t(8), item, byref(transfer)))
assert weft.uccl_engine_send_notif_v(conn, b"done", c_size_t(4), b"", c_size_t(0)) == 0
weft.uccl_engine_conn_destroy(conn)
weft.uccl_engine_destroy(engine)
"""

# What a C program does to join a cluster of pagers: it owns page 3, and ends when its input does.
PAGER = """
import ctypes, mmap, sys
from ctypes import c_size_t, c_uint32, c_void_p
weft = ctypes.CDLL(sys.argv[1])
weft.weft_join_pager.restype = c_void_p
weft.weft_last_error.restype = ctypes.c_char_p
memory = mmap.mmap(-1, 16 * 4096, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
base = c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(memory)))
def join(node):
    return c_void_p(weft.weft_join_pager(base, c_size_t(16 * 4096), c_uint32(node), c_uint32(2), None))
assert not join(2) and not join(0), "nodes that are not in the cluster"
print(weft.weft_last_error().decode(), flush=True)
pager = join(1)
assert pager, weft.weft_last_error()
memory[3 * 4096 : 3 * 4096 + 5] = b"hello"
print("ready", flush=True)
sys.stdin.read()
assert weft.weft_pager_stop(pager) == 0, weft.weft_last_error()
"""

# The same with GPU memory on both sides.
GPU_READER = (
    READER.replace(
        "import ctypes, sys", "import ctypes, sys\nfrom harness.gpu.driver import VARIABLE, Driver, GpuArray"
    )
    .replace("own = ctypes.create_string_buffer(8)", "own = GpuArray(Driver(), 8)\nplace = c_void_p(own.address)")
    .replace("ctypes.addressof(own)", "own.address")
    .replace("mr, own,", "mr, place,")
    .replace("own.raw.decode()", "bytes(own).decode()")
    .replace("own.raw = own.raw.upper()", 'own.fill(b"from C\'s")')
)


def built_libweft() -> Path:
    """Return the C library built from the current sources, or skip the test without it."""
    return built_library("libweft.so", "weft-capi", [f"{crate}/src" for crate in CRATES])


def test_library_is_made_under_uccls_name(tmp_path: Path) -> None:
    (tmp_path / "rust").symlink_to(ROOT / "rust")
    make = ["make", "-f", str(ROOT / "Makefile"), "USE_TCPX=1", "libuccl_engine.so", f"LIBWEFT={built_libweft()}"]
    subprocess.run(make, cwd=tmp_path, check=True, capture_output=True, timeout=60)
    assert ctypes.CDLL(str(tmp_path / "libuccl_engine.so")).uccl_engine_create


def test_installed_library_builds_c_example(tmp_path: Path) -> None:
    if not shutil.which("pkg-config") or not shutil.which("cc"):
        pytest.skip("needs pkg-config and a C compiler")
    installing = ("make", "--silent", "install", f"PREFIX={tmp_path}", f"LIBWEFT={built_libweft()}")
    subprocess.run(installing, cwd=ROOT, check=True, timeout=60, stdout=subprocess.DEVNULL)
    environment = {**os.environ, "PKG_CONFIG_PATH": str(tmp_path / "lib/pkgconfig"), "WEFT_SECRET": "of tests"}
    compiling = (
        f"cc -Wall -Wextra -Werror examples/two_pagers.c $(pkg-config --cflags --libs weft) -o {tmp_path}/pagers"
    )
    subprocess.run(["sh", "-c", compiling], cwd=ROOT, env=environment, check=True, timeout=60)
    environment.pop("WEFT_PAGER_SHARING", None)
    refused = subprocess.run([tmp_path / "pagers"], env=environment, capture_output=True, text=True, timeout=60)
    assert (refused.returncode, refused.stdout) == (1, "")
    assert all(step in refused.stderr for step in ("weft_join_pager", "WEFT_PAGER_SHARING=off")), refused.stderr

    environment["WEFT_PAGER_SHARING"] = "off"
    done = subprocess.run([tmp_path / "pagers"], env=environment, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout == "hello from page 3 of node 1\n1 remote fault\n"


def test_c_reads_and_writes_python_buffer() -> None:
    library = built_libweft()
    secret = "a secret for tests"
    memory = ctypes.create_string_buffer(b"python's", 8)
    with Crew({"WEFT_SECRET": secret}, without=OWN_SETTINGS) as crew, Endpoint(secret=secret.encode()) as endpoint:
        ok, mr = endpoint.reg(ctypes.addressof(memory), 8)
        assert ok
        ok, item = endpoint.advertise(mr, ctypes.addressof(memory), 8)
        assert ok
        port = endpoint.parse_metadata(endpoint.get_metadata())[1]
        child = crew.start("reader", "-c", READER, str(library), str(port), item.hex())
        assert child.wait(30) == 0, child.lines
        assert child.lines == ["read python's"]
        assert memory.raw == b"PYTHON'S"
        assert endpoint.get_notifications() == [(b"done", b"")]


def test_pager_in_c_joins_through_coordinator() -> None:
    library = built_libweft()
    with Crew({"WEFT_SECRET": "a secret for tests"}, without=OWN_SETTINGS) as crew:
        url = start_coordinator(crew)
        node = {"node_id": 1, "hostname": "c", "ip_address": "127.0.0.1", "cpu_count": 1, "memory_mb": 1}
        headers = {"authorization": f"Bearer {http_token(b'a secret for tests')}"}
        httpx.post(f"{url}/cluster", json={"name": "c", "nodes": [node]}, headers=headers).raise_for_status()
        child = crew.start("pager", "-c", PAGER, str(library), environment={COORDINATOR: url})
        child.line_with("ready", 30)
        assert "node 0" in child.lines[0]

        httpx.post(
            f"{url}/nodes", json={**node, "node_id": 0, "hostname": "python"}, headers=headers
        ).raise_for_status()
        memory = mmap.mmap(-1, 16 * 4096, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        base = ctypes.addressof(ctypes.c_char.from_buffer(memory))
        with weft.start_pager(base, len(memory), 0, 2, url, secret="a secret for tests") as pager:
            pager.set_owner(3, weft.Remote(1))
            assert memory[3 * 4096 : 3 * 4096 + 5] == b"hello"
        assert child.process.stdin is not None
        child.process.stdin.close()
        assert child.wait(30) == 0, child.lines
        # The C program touched a page of its own, and the Python program one of the other.
        assert httpx.get(f"{url}/metrics", headers=headers).json()["remote_miss_ratio"] == 0.5


def test_c_transfers_gpu_memory(driver: Driver) -> None:
    library, secret = built_libweft(), "a secret for tests"
    shared = GpuArray(driver, b"python's")
    environment = {"WEFT_SECRET": secret, VARIABLE: os.environ[VARIABLE], "PYTHONPATH": str(ROOT)}
    with Crew(environment, without=OWN_SETTINGS) as crew, Endpoint(secret=secret.encode()) as endpoint:
        ok, mr = endpoint.reg(shared.address, 8)
        assert ok
        ok, item = endpoint.advertise(mr, shared.address, 8)
        assert ok
        port = endpoint.parse_metadata(endpoint.get_metadata())[1]
        child = crew.start("reader", "-c", GPU_READER, str(library), str(port), item.hex())
        assert child.wait(30) == 0, child.lines
        assert child.lines == ["read python's"]
        assert bytes(shared) == b"from C's"
