"""The log, its copies, backups and receipts outlast a rotation, and the old secret cannot add to them."""

import asyncio
import base64
import shutil

import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S
from weft.cli.demo.cluster import wait_for_committee
from weft.config.layers import read_layer_settings
from weft.coordinator.committee.messages import Post
from weft.ledger.availability.layers_from_settings import _celestia
from weft.ledger.journal import SqliteJournal
from weft.ledger.journal.envelope import Kind, wrap
from weft.ledger.publisher_key import PublisherKey
from weft.model.errors import BadMessage
from weft.model.grant import http_token
from weft.model.keyring import Keyring
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.http import HttpxHttp
from weft.runtime.system_clock import SystemClock

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]


@pytest.fixture
def chain(site):
    """A Celestia node, with the namespace that is derived from the secret."""
    node = site.start("chain", "-m", "weft.testing.celestia", "--block-ms", "50", "--secret", "00" * 32)
    url, token = node.line_with("listening on", DEADLINE_S).split(" listening on ")[1].split()
    site.settings |= {"DA_RPC_URL": url, "DA_AUTH_TOKEN": token, "DA_NAMESPACE": "00" * 29}


def call(site, secret, operation, **values):
    with weft.Client(site.url, token=http_token(secret.encode()), timeout=DEADLINE_S) as client:
        return client.call(operation, **values)


def add(site, secret, name):
    call(site, secret, "register_storage_node", id=name, zone="z", addr="a:1", capacity_gb=1)


def names(site, secret):
    return [one.id for one in call(site, secret, "list_storage_nodes")]


def back_up_and_rotate(site):
    site.coordinate()
    add(site, site.old, "before")
    call(site, site.old, "take_snapshot")
    site.coordinator.end()
    shutil.copytree(site.directory("ada"), site.crew.folder / "backup")
    site.coordinate()
    site.rotate()
    add(site, site.secret(), "later")
    return site.secret()


@pytest.mark.usefixtures("chain")
def test_layers_verify_and_rebuild_with_the_new_secret_alone(site):
    back_up_and_rotate(site)
    posted = call(site, site.secret(), "post_blob", data_hex="c0ffee").commitment
    site.rotate()
    new = site.secret()
    assert "matches the live state" in site.weft("ada", "ledger verify --from layers")
    assert "matches the live state" in site.weft("ada", "ledger verify")
    assert call(site, new, "compare_layers").is_consistent
    assert call(site, new, "show_blob", commitment=posted).data_hex == "c0ffee"
    site.coordinator.kill()

    stale = site.launch_coordinator("stale")
    assert stale.wait(DEADLINE_S) == 2
    assert "secret was rotated" in stale.last_line

    # The thief continues a stolen backup offline, and then has that history published.
    shutil.copytree(site.directory("backup"), site.crew.folder / "thief")
    site.coordinate("thief", DA_RPC_URL="", DA_AUTH_TOKEN="", DA_NAMESPACE="")
    add(site, site.old, "forged")
    site.coordinator.end()
    asyncio.run(publish(site.directory("thief"), site.settings, site.old))

    (site.crew.folder / "empty").mkdir()
    site.coordinate("empty", WEFT_SECRET=new)
    assert names(site, new) == ["before", "later"]
    site.coordinator.kill()

    site.weft("backup", "secret set", typed=new)
    site.coordinate("backup")
    assert names(site, new) == ["before", "later"]


async def publish(directory, settings, secret):
    key, journal = PublisherKey(Keyring((secret.encode(),))), SqliteJournal(directory)
    http = HttpxHttp()
    layer = _celestia(read_layer_settings(settings).primary, http, SystemClock(), key, directory)
    for sealed in await journal.read(0, 1_000):
        await layer.put(wrap(key, sealed.batch.cluster_id, Kind.BATCH, sealed.batch.position, sealed.body))
    await layer.close()
    await http.close()
    await journal.close()


@pytest.mark.usefixtures("chain")
def test_layers_of_a_journal_in_memory_verify(site):
    site.coordinate("ada", "--memory")
    add(site, site.old, "before")
    site.rotate()
    assert "matches the live state" in site.weft("ada", "ledger verify --from layers")


@pytest.mark.usefixtures("chain")
def test_shared_journal_is_rebuilt_for_all_its_coordinators(site, nats_server):
    new = back_up_and_rotate(site)
    site.coordinator.kill()
    site.settings |= {"WEFT_JOURNAL": nats_server.journal("rebuilt"), "WEFT_SECRET": new}
    site.weft("bob", "ledger rebuild --from layers")
    site.coordinate("cyd")
    assert names(site, new) == ["before", "later"]


def test_backup_from_before_is_restored_with_the_new_secret(site):
    new = back_up_and_rotate(site)
    site.coordinator.kill()
    (site.directory("backup") / "secret").unlink()
    site.coordinate("backup", WEFT_SECRET=new)
    assert any("snapshot loaded" in line for line in site.coordinator.lines)
    assert names(site, new) == ["before"]
    site.weft("backup", "secret rotate --yes", WEFT_SECRET=new)


def test_committee_keeps_its_key_and_a_coordinator_that_was_down_stays_out(site, nats_server):
    urls = [f"http://127.0.0.1:{site.crew.ports.first + number}" for number in range(4)]
    machines = ["ada", "bob", "cyd", "dee"]
    site.settings |= {"WEFT_JOURNAL": nats_server.journal("rotated")}

    def settings(number):
        return {"number": number, "WEFT_PEERS": ",".join(url for url in urls if url != urls[number])}

    def receipt(workload):
        path = site.crew.folder / f"{workload}.json"
        site.weft("ada", f"receipt request {workload}")
        site.weft("ada", f"receipt get {workload} -o {path}")
        return path

    running = [site.coordinate(machine, **settings(number)) for number, machine in enumerate(machines)]
    with weft.Client(site.url, token=http_token(site.old.encode())) as client:
        key = wait_for_committee(client).group_key
    add(site, site.old, "node")
    before = receipt("before")
    running[3].kill()
    wait_until(lambda: any(one.status == "offline" for one in call(site, site.old, "show_secret_status").holders))
    assert f"coordinator {urls[3]}: locked out" in site.rotate()
    assert site.launch_coordinator("dee", **settings(3)).wait(DEADLINE_S) == 2

    forged = Post(SigningKey(bytes(32), Domain.PEER), site.old.encode()).close(None, b"", b"id", 0, is_reply=False)
    with pytest.raises(BadMessage, match="does not have this cluster's secret"):
        call(site, site.old, "take_peer_message", envelope=base64.b64encode(forged).decode())

    site.weft("dee", "secret set", typed=site.secret())
    site.coordinate("dee", **settings(3))
    running[2].kill()  # So the share that was sealed with the old secret is needed.
    for path in (before, receipt("later")):
        site.weft("ada", f"receipt verify {path} --key {key}")
