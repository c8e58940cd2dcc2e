"""What an administrator sees and does with the coordinators of the recipe, each on a machine of its own."""

import json
import secrets

import pytest

from harness.journal_servers import PostgresServer, find_postgres
from harness.network import machines, set_connected
from harness.waiting import wait_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


class Site:
    """`ada` is the writer, and `bob` and `cyd` follow."""

    def __init__(self, database, *three):
        self.database, (self.ada, self.bob, self.cyd), self.secret = database, three, secrets.token_hex(32)
        for machine in three:
            self.weft(machine, "up --lend 0")

    def weft(self, machine, command, *variables, status=0):
        settings = (f"WEFT_SECRET={self.secret}", f"WEFT_JOURNAL={self.database.url}", "WEFT_ENCRYPTION=on")
        settings += (f"WEFT_ADVERTISE={machine.address}:8080", "WEFT_TERM_LEASE_MS=3000", *variables)
        done = machine.try_run("env", *settings, "weft", *command.split())
        assert status in (None, done.returncode), done.stdout + done.stderr
        return done.stdout + done.stderr

    def roles(self):
        listed = json.loads(self.weft(self.ada, "status --json"))["coordinators"]
        return [(one["role"], *one["nodes"]) for one in listed]


@pytest.fixture
def site(tmp_path):
    with machines(tmp_path, "ada", "bob", "cyd", "dee") as (*three, dee), PostgresServer(machine=dee) as database:
        site = Site(database, *three)
        wait_until(lambda: site.roles() == [("writer", "ada"), ("follower", "bob"), ("follower", "cyd")])
        yield site


def test_removed_coordinator_gets_no_secret_and_returns_as_a_coordinator(site):
    ada, cyd = site.ada, site.cyd
    assert "still runs the coordinator" in site.weft(ada, "node remove cyd")
    wait_until(lambda: "is running on a removed machine" in site.weft(ada, "status"))
    site.weft(cyd, "down")
    assert "an operator has removed node cyd" in site.weft(cyd, "up --name other")
    rotated = site.weft(ada, "secret rotate --yes")
    assert "locked out" not in rotated
    assert "replace the journal's credentials" in rotated
    new = site.weft(ada, "secret show").strip()
    assert [site.weft(one, "secret show").strip() for one in (site.bob, cyd)] == [new, site.secret]
    site.weft(cyd, "down")
    site.weft(cyd, f"up --join {new}@{ada.address}")
    wait_until(lambda: site.roles()[2:] == [("follower", "other")])


def test_restart_applies_a_new_login_to_the_journal(site):
    def sql(statement):
        site.ada.run(str(find_postgres() / "psql"), site.database.url, "--command", statement)

    def login(user):
        return "WEFT_JOURNAL=" + site.database.url.replace("weft@", f"{user}@")

    sql("CREATE ROLE second LOGIN IN ROLE weft")
    assert "was started again" in site.weft(site.bob, "up --restart", login("mistyped"), status=1)
    assert "`weft up --restart` applies" in site.weft(site.bob, "up", login("second"))

    # Even if the old login is revoked first.
    sql("ALTER ROLE weft NOLOGIN; SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid()")
    for machine in (site.ada, site.bob):
        site.weft(machine, "up --restart", login("second"))
    site.weft(site.ada, "up --restart", "WEFT_JOURNAL=")  # It keeps the new login.
    wait_until(lambda: "was removed" in site.weft(site.ada, "node remove cyd", status=None))


def test_commands_show_the_writer_and_a_journal_that_is_down(site, tmp_path):
    ada, bob = site.ada, site.bob
    set_connected(site.cyd, is_connected=False)
    for command in ("ui", "join", "up"):
        assert ada.address in site.weft(bob, command)

    site.weft(bob, "down")
    site.database.stop()
    assert "waiting for its journal" in site.weft(bob, "up --again", f"PYTHONPATH={tmp_path / 'library'}")
    wait_until(lambda: site.weft(ada, "status", status=None).startswith("trouble: writes fail"))
    assert "cannot reach the journal" in site.weft(ada, "status", status=1)
    assert "its cluster cannot write" in site.weft(ada, "doctor", status=None)

    site.database.start()
    wait_until(lambda: "trouble: coordinator " in site.weft(ada, "status", status=None))
    wait_until(lambda: sorted(role for role, *_ in site.roles()) == ["follower", "offline", "writer"])

    # A new version without the journal's client library.
    (tmp_path / "library").mkdir()
    (tmp_path / "library" / "asyncpg.py").write_text("raise ModuleNotFoundError(name='asyncpg')")
    assert "lacks the module asyncpg" in site.weft(bob, "up --restart", status=1)
    assert sorted(role for role, *_ in site.roles()) == ["follower", "offline", "writer"]
