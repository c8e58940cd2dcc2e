"""A malicious writer signs random commands. Four whole coordinators decide them, and none fails or diverges."""

from collections import Counter
from contextlib import closing

import msgspec
import pytest

from tests.command_fuzzer import KINDS, CommandFuzzer
from weft.api.client.interfaces import Request as HttpRequest
from weft.api.routes import ROUTES
from weft.coordinator.chain.requests import Request, Submitted, sign_request
from weft.ledger.core.snapshot import describe, parse_snapshot, restore, snapshot_bytes
from weft.ledger.core.state import state_digest
from weft.model.batch import unseal
from weft.testing import Cluster
from weft.testing.chain_machines import member_key

PER_REQUEST = 10
READS = [route.path for route in ROUTES if route.method == "GET" and "{" not in route.path and route.path != "/events"]


def submitted(fuzzer, state):
    rng = fuzzer.rng
    body = bytearray(msgspec.msgpack.encode(fuzzer.command(state), order="sorted"))
    if rng.random() < 0.03:
        body[rng.randrange(len(body))] = rng.randrange(256)
    request_id = rng.choices([f"id{rng.randrange(50)}", "", "a~b"], [100, 1, 1])[0]
    actor = rng.choices([None, "ada@bob", "\x1b[2J"], [50, 50, 1])[0]
    return Submitted(request_id, rng.random() < 0.2, actor, bytes(body))


def commit_as_writer(cluster, program, commands):
    host = cluster.host
    backend = host.coordinator.backend
    assert cluster.loop.run_until(lambda: not backend.is_waiting, 30)
    number = backend.marks.members[backend.member].number + 1
    request = Request(
        chain=cluster.chain.chain.chain_id,
        member=backend.member,
        number=number,
        reign=backend.marks.reign,
        process="fuzzer",
        secret_id=backend.marks.members[backend.member].secret_id,
        commands=commands,
    )
    assert cluster.do(program, backend._ports.cometbft.broadcast(sign_request(request, member_key(backend.member))))
    numbers = lambda: [one.coordinator.backend.marks.members[backend.member].number for one in cluster.hosts]  # noqa: E731
    assert cluster.loop.run_until(lambda: min(numbers()) >= number, 30), [one.errors for one in cluster.hosts]


def check_members(cluster, program):
    for path in READS:
        response = cluster.do(program, cluster.network.send(program, cluster.host.hostname, get(path), 30))
        assert response.status != 500, (path, cluster.host.errors)
    assert cluster.loop.run_until(lambda: len({host.state.marks for host in cluster.hosts}) == 1, 30)
    state = cluster.host.state
    restored = restore(parse_snapshot(snapshot_bytes(describe(state)), state.marks.position))
    assert {state_digest(host.state) for host in cluster.hosts} == {state_digest(restored)}
    assert [(host.errors, host.lives) for host in cluster.hosts] == [([], 1)] * 4
    assert not cluster.loop.mishaps


def get(path):
    return HttpRequest(method="GET", target=path, headers={}, body=b"")


def fuzz(seed, count):
    """Return the events that were committed."""
    fuzzer = CommandFuzzer(seed, hostility=(0.01, 0.03, 0.1)[seed % 3])
    with closing(Cluster(seed, agents=0, members=4)) as cluster:
        cluster.start()
        program = cluster.program("fuzzer")
        assert cluster.loop.run_until(lambda: cluster.host.state and cluster.host.coordinator.writer.is_leader, 30)
        for number in range(1, count // PER_REQUEST + 1):
            commit_as_writer(cluster, program, tuple(submitted(fuzzer, cluster.host.state) for _ in range(PER_REQUEST)))
            if number % 20 == 0:
                check_members(cluster, program)
        entries = (entry for row in cluster.rows() for entry in unseal(row.body, row.position).batch.entries)
        return Counter(type(entry.event).__name__ for entry in entries if entry.cause.startswith("id"))


def test_fuzzed_commands_harm_no_member():
    assert len(fuzz(0, 2_000)) >= 20


@pytest.mark.long
@pytest.mark.timeout(1_800)
def test_100_000_fuzzed_commands_harm_no_member():
    events = sum((fuzz(seed, 10_000) for seed in range(1, 11)), Counter())
    print(f"{events.total()} events of {len(events)} types, from commands of {len(KINDS)} types")
    assert len(events) >= 35
