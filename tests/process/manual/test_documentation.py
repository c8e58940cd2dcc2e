"""Runs the `weft` commands and Python snippets of the README, the reference and the internals as written.

Uppercase words such as FILE and HASH are placeholders, which the tests fill in. Blocks that are not run here are listed
in `tests/house/documented_blocks.toml`.
"""

import json
import os
import re
import secrets
import shlex
import subprocess
import sys
import time
from pathlib import Path

import pytest
import yaml

import weft
from harness.machines import DEADLINE_S
from harness.network import machines
from tests.house.pages import BENCHMARKS, BLOCK, DOCS, GUIDES, PAGES, RECIPES, ROOT, listed_for
from tests.prerequisites import needs_kernel_faults
from tests.process.conftest import MIB, Pool
from tests.process.manual.committee import start_committee
from tests.process.shell import shell
from weft.cli.demo.crew import Child, Crew
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS
from weft.model.errors import CommitteeNotFound

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

DOCUMENTS = [page for page in PAGES if page not in (*GUIDES, *RECIPES, BENCHMARKS)]
"""Guides and recipes have their own runners, and the commands of the benchmarks are not examples."""
RECEIPTS = DOCS / "reference" / "receipts.md"
GUESTS = DOCS / "reference" / "guests.md"
"""Its commands need a VMM, so they have their own test."""
KUBERNETES = DOCS / "recipes" / "kubernetes.md"
JOIN = re.compile(r"--join (\S+)")


def snippets_of(document: Path) -> list[str]:
    """Return the Python blocks, except those that need more than one machine, and have their own test."""
    blocks = [text for language, text in BLOCK.findall(document.read_text()) if language == "python"]
    return [text for text in blocks if not any(key in text for key in listed_for(document))]


def commands_of(document: Path) -> list[list[list[str]]]:
    """Return the `weft` commands of each block."""
    blocks = [text for language, text in BLOCK.findall(document.read_text()) if not language]
    typed = [
        [shlex.split(line, comments=True) for line in text.splitlines() if line.startswith("weft ")] for text in blocks
    ]
    return [block for block in typed if block]


def test_documented_commands_work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_DISCOVERY", "on")
    with (
        machines(tmp_path, "ada", "bob", "cyd") as (ada, bob, cyd),
        shell(ada) as here,
        shell(bob) as there,
        shell(cyd) as elsewhere,
    ):
        for name in ("FILE", "train.parquet"):
            (ada.home / name).write_bytes(os.urandom(2 << 20))
        known = {"NODE": "ada"}
        done: list[list[list[str]]] = []
        is_up = False

        def leave_all() -> None:
            # The coordinator's machine leaves last, so that the others can deregister.
            for one in (elsewhere, there, here):
                one.type(["down", "--force"])

        for document in DOCUMENTS:
            if document in (RECEIPTS, GUESTS):
                continue
            for block in commands_of(document):
                if block in done or any("rotate" in words for words in block):  # The next test runs that.
                    continue
                done.append(block)
                begins = any(words[1] in ("up", "coordinator") for words in block)
                if begins and is_up:
                    leave_all()
                elif not begins and not is_up:
                    invitation = JOIN.findall(here.type(["up", "--lend", "64MiB"]))[0]
                    for one in (there, elsewhere):
                        one.type(["up", "--lend", "64MiB", "--join", invitation])
                is_up = not any(words[1] == "coordinator" for words in block)
                for words in block:
                    arguments = [known.get(word, word) for word in words[1:]]
                    if arguments == ["down"]:
                        leave_all()
                        is_up = False
                        continue
                    for one in (there, elsewhere) if "--join" in words else (here,):
                        output = one.type(arguments)
                    if invited := JOIN.search(output):
                        known |= {"SECRET@HOST": invited[1], "SECRET": invited[1].partition("@")[0]}
                    if words[1] == "put" and (stored := re.match(r"[0-9a-f]{64}", output)):
                        known["HASH"] = stored[0]
                here.end_background()
        assert sum(map(len, done)) > 25, "too few commands were found in the documents"


def test_leaked_secret_is_useless_after_the_documented_steps(tmp_path: Path) -> None:
    blocks = commands_of(DOCS / "reference" / "security.md")
    [steps] = [block for block in blocks if "remove" in block[0]]
    with machines(tmp_path, "ada", "bob", "eve") as (ada, bob, eve):
        leaked = JOIN.findall(ada.begin_cluster())[0]
        for machine in (bob, eve):
            machine.run("weft", "up", "--join", leaked)
        for step in steps:
            ada.run(*step)
        refused = eve.try_run("weft", "up", "--join", leaked)
        assert refused.returncode != 0
        assert "secret" in refused.stderr
        assert "bob" in bob.run("weft", "status")


SNIPPETS = """
import ast, asyncio, inspect, json, sys, weft
with weft.connect() as cluster, cluster.join("prefill-0"):
    names = {"weft": weft}
    for snippet in json.loads(sys.argv[1]):
        code = compile(snippet, "snippet", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        running = eval(code, names)
        if inspect.iscoroutine(running):
            asyncio.run(running)
"""


def test_documented_snippets_run(tmp_path: Path) -> None:
    snippets = {str(document.relative_to(ROOT)): snippets_of(document) for document in DOCUMENTS}
    assert sum(map(len, snippets.values())) >= 8, "too few snippets were found in the documents"
    with machines(tmp_path, "ada") as (ada,):
        ada.run("weft", "up", "--lend", "1100MiB")
        for name, texts in snippets.items():
            if texts:
                output = ada.try_run(sys.executable, "-c", SNIPPETS, json.dumps(texts))
                assert output.returncode == 0, f"{name}: {output.stderr}"


@needs_kernel_faults
def test_documented_firecracker_commands_work(pool: Pool, tmp_path: Path) -> None:
    [(load, serve)] = [block for block in commands_of(GUESTS) if block[-1][2] == "serve"]
    snapshot, socket = tmp_path / "snapshot.mem", pool.crew.folder / "web-1.sock"
    snapshot.write_bytes(os.urandom(24 * MIB))
    paths = {"snapshot.mem": str(snapshot), "/run/web-1.sock": str(socket)}

    def start(words: list[str]) -> Child:
        arguments = (paths.get(word, word) for word in words[1:])
        return pool.crew.start(words[1], "-m", "weft.cli", *arguments, environment={COORDINATOR: pool.url})

    assert start(load).wait(DEADLINE_S) == 0
    server = start(serve)
    server.line_with(str(socket), DEADLINE_S)
    vmm = pool.run("vmm", socket, 24, "private")
    vmm.line_with("handed over", DEADLINE_S)
    vmm.say("write 5")
    vmm.line_with("all written", DEADLINE_S)
    vmm.end()
    assert server.wait(DEADLINE_S) == 0, server.lines


def test_documented_pod_variables_match_manifest() -> None:
    [text] = [text for language, text in BLOCK.findall(KUBERNETES.read_text()) if language == "yaml"]
    manifests = yaml.safe_load_all((ROOT / "containers" / "kubernetes.yaml").read_text())
    [nodes] = [manifest for manifest in manifests if manifest["kind"] == "DaemonSet"]
    [container] = nodes["spec"]["template"]["spec"]["containers"]
    assert [variable for variable in yaml.safe_load(text)["env"] if variable not in container["env"]] == []


def test_receipt_documentation_works(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    secret = secrets.token_hex(32)
    with Crew({"WEFT_SECRET": secret}, without=OWN_SETTINGS) as crew:
        url = start_committee(crew)
        monkeypatch.setenv("WEFT_COORDINATOR", url)
        monkeypatch.setenv("WEFT_SECRET", secret)
        with weft.Client() as client:
            client.register_storage_node(id="ada", zone="a", addr="ada:1", capacity_gb=1)
            key = _key_of_committee(client)
            filled_in = {"WORKLOAD": "some work", "FILE": str(tmp_path / "receipt"), "KEY": key}
            typed = [words for block in commands_of(RECEIPTS) for words in block if words[1] == "receipt"]
            assert len(typed) >= 4, "too few commands were found in the document"
            for words in typed:
                if words[2] == "get":
                    client.show_receipt(workload="some work", wait_ms=30_000)
                command = [sys.executable, "-m", "weft.cli", *(filled_in.get(word, word) for word in words[1:])]
                done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
                assert done.returncode == 0, f"{shlex.join(words)}: {done.stdout}{done.stderr}"
        for language, text in BLOCK.findall(RECEIPTS.read_text()):
            if language == "python":
                exec(text, names := {})
                names["client"].close()


def _key_of_committee(client: weft.Client) -> str:
    """Return the committee's public key, which the coordinators need a moment to make."""
    ends_at = time.monotonic() + DEADLINE_S
    while True:
        try:
            return str(client.show_committee().group_key)
        except CommitteeNotFound:
            assert time.monotonic() < ends_at, "the coordinators formed no committee"
            time.sleep(0.05)
