"""Programs and scripts print under `weft run` what they print natively, and their large steps are paged."""

import shlex
import shutil
import subprocess
import sys

import pytest

from tests.process.conftest import PROGRAMS, lines_of_program
from tests.process.run.test_gate import natively, output_of
from tests.process.run.test_gate import pytestmark as of_gate
from tests.process.run.test_gate import space as space
from tests.process.run.test_preload import WHOLE_S, start

pytestmark = [*of_gate, pytest.mark.timeout(600)]

PYTHON = shlex.quote(sys.executable)
SCRIPTS = {
    "heaps": "./habits c11_thread; EARLY=thread ./habits use_worker; EARLY=fill ./habits nothing",
    "forks": "./habits chain_of_forks | cat; ./habits raw_wipe_on_fork; ./habits fork_during_malloc",
    "waiting": "./habits waiting_threads",
    "heap": "for name in altered_blocks hopeless_allocations coroutine read_only_zeros; do ./habits $name; done",
    "mremap": "./habits move_of_two_mappings",
    # `./paged` fails unless Weft's library is loaded.
    "environments": f"""
        env -i ./paged; LD_PRELOAD=libm.so.6 ./paged; env -i sh -c ./paged
        {PYTHON} -c 'import os; os.environ.clear(); os.system("./paged")'
        env -i A=1 LD_PRELOAD=libm.so.6 B=2 env; env -i env
    """,
    "exec": """
        for name in exec_on_a_small_stack exec_under_a_filter spawn_while_locked other_wrappers; do ./habits $name; done
        env -i ./habits long_commands; env -i /bin/sh -c 'ulimit -v 20000; /bin/echo small'
    """,
    "shared output": """
        { ./habits dump & until [ -s cut ]; do :; done; kill $! || :; wait; echo next; } >cut 2>/dev/null
        tr -cd '\\0' <cut | wc -c
        : >log; ./habits follow <log & { ./habits dump & ./habits dump; wait $!; } >log; wait; rm cut log
    """,
}
PAGED = """#!/bin/sh
[ -e native ] || grep -q libweft_preload /proc/$$/maps || echo escaped
exec ./habits plain
"""
SMALL = "#include <stdlib.h>\nint main(void) { free(malloc(1)); return 7; }"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    made = tmp_path_factory.mktemp("habits")
    cc = ["cc", "-O1", "-g", "-Wall", "-Werror", "-pthread"]
    subprocess.run(
        [*cc, "-shared", "-fPIC", PROGRAMS / "early_library.c", "-ldl", "-o", made / "libearly.so"], check=True
    )
    linked = [made / "libearly.so", "-rdynamic", "-Wl,-z,now"]
    subprocess.run([*cc, PROGRAMS / "native_habits.c", *linked, "-o", made / "habits"], check=True)
    (made / "paged").write_text(PAGED)
    (made / "paged").chmod(0o755)
    return made


def command_for(folder, script):
    return "env", f"--chdir={folder}", "sh", "-ec", script


def native_output(folder, script):
    (folder / "native").touch()
    try:
        return natively(*command_for(folder, script))
    finally:
        (folder / "native").unlink()


@pytest.mark.parametrize("hidden", ["", pytest.param("after-6.1", marks=pytest.mark.long)])
@pytest.mark.parametrize("name", SCRIPTS)
def test_script_gives_its_native_output(pool, folder, name, hidden):
    expected = native_output(folder, SCRIPTS[name])
    assert output_of(pool, *command_for(folder, SCRIPTS[name]), hidden=hidden) == expected != []


def test_raw_advice_and_unregistering_lose_nothing_with_the_privilege(pool, folder):
    script = "./habits raw_wipe_on_fork; ./habits wipe_on_raw_fork; ./habits unregistering"
    job = start(pool, *command_for(folder, script), before=("--remote", "400MiB"))
    assert job.wait(4 * WHOLE_S) == 0, job.lines
    assert [line for line in lines_of_program(job) if "stays local" not in line] == native_output(folder, script)


def test_step_in_a_sandbox_without_a_network_is_paged(pool, folder):
    script = "env -i unshare --map-root-user --net --pid --fork --mount-proc ./paged"
    if subprocess.run(command_for(folder, script), capture_output=True, check=False).returncode != 0:
        pytest.skip("this user may not create namespaces")
    assert output_of(pool, *command_for(folder, script)) == ["wrong: 0"]


def test_step_can_opt_out(pool, folder):
    script = "WEFT_RUN=off grep -c libweft_preload /proc/self/maps || true"
    assert output_of(pool, *command_for(folder, script)) == ["0"]


def test_step_with_its_own_environment_is_refused_nothing(pool, folder):
    script = "env -i ./habits asynchronous_io 2>/dev/null"
    assert output_of(pool, *command_for(folder, script)) == native_output(folder, script)


@pytest.mark.parametrize(
    ("flags", "runner"),
    [
        ("-fsanitize=address", ""),
        ("-fsanitize=address -static-libasan", "env -i"),
        ("-fsanitize=leak", ""),
        ("", "LD_PRELOAD=$(cc -print-file-name=libasan.so)"),
        ("", "valgrind -q"),
    ],
)
def test_step_that_cannot_load_the_library_runs_without_it(pool, tmp_path, flags, runner):
    subprocess.run(["cc", "-xc", "-", *flags.split(), "-o", tmp_path / "small"], input=SMALL, text=True, check=False)
    command = command_for(tmp_path, f"{runner} ./small 2>&1 || echo $?")
    if natively(*command) != ["7"]:
        pytest.skip("it does not run natively")
    assert output_of(pool, *command) == ["7"]


@pytest.mark.skipif(shutil.which("gdb") is None, reason="gdb is not installed")
def test_debugger_reaches_a_breakpoint(pool, folder):
    steps = "-ex 'break expect_little_memory' -ex run -ex 'print *(long *)pairs' -ex kill"
    script = f"gdb -nx -q -batch {steps} --args ./habits plain 2>&1 | grep -E '^(wrong|\\$|Program|Thread .* rec)'"
    expected = native_output(folder, script)
    assert output_of(pool, *command_for(folder, script), local="1GiB") == expected == ["wrong: 0", "$1 = 0"]
