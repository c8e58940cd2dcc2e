"""Registering and looking up endpoints: the coordinator compared with a minimal HTTP server, by the same client."""

import http.client
import json
import tempfile
import time

from benches.coordinators import bench_folder, coordinator, post
from benches.rounds import Row, Sample, floor_path, heading, in_turn
from harness.servers import Server

REQUESTS = 400
ENDPOINT = json.dumps({"transport_type": "tcp", "tcp_addr": "192.168.1.10", "tcp_port": 50051}).encode()
NODE = {"node_id": 0, "hostname": "node0", "ip_address": "192.168.1.10", "cpu_count": 8, "memory_mb": 16384}


def run() -> list[Row]:
    heading(f"registry (p50 over one kept connection, {REQUESTS} requests, durable before the answer)")
    with (
        tempfile.TemporaryDirectory(dir=bench_folder()) as folder,
        Server(floor_path("http"), f"{folder}/log") as floor,
        coordinator() as weft,
    ):
        post(weft, "/cluster", json.dumps({"name": "bench", "nodes": [NODE]}).encode())
        rows = {"register": Row("register an endpoint", "µs", ""), "look_up": Row("look one up", "µs", "")}
        return in_turn(rows, lambda: times(floor.port), lambda: times(weft.port))


def times(port: int) -> Sample:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    sample = {}
    for name, method, body in (("register", "POST", ENDPOINT), ("look_up", "GET", None)):
        took = []
        for _ in range(REQUESTS):
            started = time.perf_counter_ns()
            connection.request(method, "/nodes/0/endpoint", body, {"content-type": "application/json"})
            answer = connection.getresponse()
            answer.read()
            took.append(time.perf_counter_ns() - started)
            assert answer.status in (200, 201), answer.status
        sample[name] = sorted(took)[REQUESTS // 2] / 1e3
    connection.close()
    return sample
