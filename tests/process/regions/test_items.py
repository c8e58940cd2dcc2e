"""`weft region list` and `weft region delete` in a pool of several users."""

import json

import pytest

from harness.waiting import wait_until
from tests.process.conftest import MIB
from weft.api.client.own_actor import own_user
from weft.cli import region_delete

pytestmark = pytest.mark.process


@pytest.fixture
def lab(pool, monkeypatch):
    """A pool with arrays of this user, and of eve."""
    for name in ("mine", "also-mine"):
        pool.cluster.array(name, data=[1])
    with monkeypatch.context() as patch:
        patch.setattr("weft.api.client.own_actor._user_name", lambda _: "eve")
        pool.cluster.share("hers", {"a": 1})
    return pool


def names(pool):
    items = json.loads(pool.command("region", "list", "--json").stdout)["items"]
    return [item["name"] for item in items if item["condition"] != "deleting"]


def answer_with(monkeypatch, answer):
    monkeypatch.setattr(region_delete, "_has_terminal", lambda: True)
    monkeypatch.setattr("click.confirm", lambda _: answer())


def test_list_shows_owner_age_and_last_use(lab):
    with lab.cluster.region("mapped", size=MIB, replicas=1).attach("exclusive"):
        shown = " ".join(lab.command("region", "list").stdout.replace("│", "").split())
    assert "hers dict" in shown
    assert "healthy, sealed eve < 1 h ago 1 < 1 min -" in shown
    assert f"mapped 1.0 MiB healthy {own_user()} in use 1 < 1 min exclusive by tests" in shown
    assert "2.0 MiB of mapped" in shown


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        (("mine", "absent"), "absent"),
        (("mine", "hers"), "nothing was deleted: hers belongs to eve; pass --yes"),
        (("--user", "eve"), "pass --yes"),
        (("--user", ""), "say what to delete"),
        ((), "say what to delete"),
        (("--unused-for", "7"), "such as 12h, 7d or 4w"),
    ],
)
def test_refused_deletion_deletes_nothing(lab, arguments, cause):
    result = lab.command("region", "delete", *arguments)
    assert result.exit_code
    assert cause in result.output
    assert names(lab) == ["also-mine", "hers", "mine"]


def test_attached_item_is_refused_before_the_others_are_deleted(lab):
    with lab.cluster.region("used", size=MIB).attach("exclusive"):
        assert "--force" in lab.command("region", "delete", "mine", "used").output
        assert "mine" in names(lab)


def test_deletion_lists_and_deletes_only_what_matches(lab):
    assert "nothing matches" in lab.command("region", "delete", "--unused-for", "1h", "--yes").stdout
    assert "hers dict" in lab.command("region", "delete", "hers", "mine", "--user", "eve", "--yes").stdout
    assert names(lab) == ["also-mine", "mine"]
    assert lab.command("region", "delete", "mine", "also-mine", "mine").exit_code == 0
    wait_until(lambda: not lab.cluster.regions())


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_question_decides_about_the_data_of_others(lab, monkeypatch, is_confirmed):
    answer_with(monkeypatch, lambda: is_confirmed)
    assert lab.command("region", "delete", "hers", "mine").exit_code == (not is_confirmed)
    assert names(lab) == ["also-mine"] + ["hers", "mine"] * (not is_confirmed)


def test_item_that_was_replaced_during_the_question_stays(lab, monkeypatch):
    answer_with(monkeypatch, lambda: lab.cluster.share("hers", {"a": 2}) or True)
    lab.command("region", "delete", "hers", "mine")
    assert (names(lab), lab.cluster.shared("hers")) == (["also-mine", "hers"], {"a": 2})


def test_item_that_is_replaced_before_its_turn_stays(lab, monkeypatch):
    def replace_mine(*_):
        lab.cluster.delete("mine")
        lab.cluster.array("mine", 3)

    monkeypatch.setattr(region_delete, "fence_deleted", replace_mine)
    result = lab.command("region", "delete", "--user", own_user())
    assert names(lab) == ["hers", "mine"]
    assert "mine was skipped" in result.stderr


def test_temporary_array_of_a_running_program_needs_force(lab):
    held = lab.cluster.array("work", data=[7], temporary=True)
    assert "--force" in lab.command("region", "delete", "--user", own_user()).output
    assert (names(lab), held[0]) == (["also-mine", "hers", "mine", "work"], 7)
    assert lab.command("region", "delete", "work", "--force").exit_code == 0
    assert "work" not in names(lab)
