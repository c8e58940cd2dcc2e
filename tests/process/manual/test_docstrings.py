"""The examples in the docstrings of the public API print what they show."""

import contextlib
import doctest

import numpy as np
import pytest

import weft
from harness.waiting import wait_until
from tests.house.public_calls import CALLS
from tests.process.conftest import start_coordinator
from tests.process.manual.committee import start_committee
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def committee():
    """The URL and the secret of two coordinators that sign receipts, with one storage node."""
    secret = "a secret for tests"
    with Crew({"WEFT_SECRET": secret}, without=OWN_SETTINGS) as crew, pytest.MonkeyPatch.context() as patch:
        url = start_committee(crew)
        patch.setenv("WEFT_SECRET", secret)
        with weft.Client(url) as client:
            client.register_storage_node(id="ada", zone="a", addr="ada:1", capacity_gb=1)
            wait_until(lambda: has_committee(client))
        patch.undo()
        yield url, secret


@pytest.fixture
def cloud_profile():
    """The URL and the secret of a coordinator at which GPU nodes can register."""
    secret = "a secret for tests"
    with Crew({"WEFT_SECRET": secret, "ORCHESTRATORD_CLOUD_PROFILE": "true"}, without=OWN_SETTINGS) as crew:
        yield start_coordinator(crew), secret


def has_committee(client):
    with contextlib.suppress(weft.errors.CommitteeNotFound):
        return client.show_committee()


@pytest.mark.parametrize("call", [call for call in CALLS if ">>> " in call.doc], ids=lambda call: call.name)
def test_example(call, request, tmp_path, monkeypatch):
    if call.name == "Array.tensor":
        pytest.importorskip("torch", reason="`make test-arrays` installs PyTorch")
    if "receipt" in call.name or "committee" in call.name:
        url, secret = request.getfixturevalue("committee")
    elif "register_pool_node" in call.doc:
        url, secret = request.getfixturevalue("cloud_profile")
    else:
        pool = request.getfixturevalue("own_pool" if "found_cluster" in call.doc else "pool")
        url, secret = pool.url, pool.secret
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("WEFT_COORDINATOR", url)
    monkeypatch.setenv("WEFT_SECRET", secret)
    with weft.connect() as cluster, weft.Client() as client:
        names = {"np": np, "weft": weft, "cluster": cluster, "client": client}
        example = doctest.DocTestParser().get_doctest(call.doc, names, call.name, None, None)
        assert doctest.DocTestRunner(verbose=False).run(example).failed == 0
