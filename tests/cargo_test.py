"""`cargo test` with a report of skipped tests: `python -m tests.cargo_test ARGUMENT...`.

Rust has no result for a test that skips at run time. Such a test prints `skipped: REASON` and returns, and this program
counts it as skipped instead of passed.
"""

import re
import subprocess
import sys
from collections.abc import Iterable, Iterator

# All test programs together take a few minutes on an idle machine.
_DEADLINE_S = 1800
_TIMED_OUT = 124
_PROGRAM = re.compile(r" +(?:Running .*/(\w+)-\w+\)|(Doc-tests \w+))$")
_OUTPUT_OF_TEST = re.compile(r"---- (.+) stdout ----$")
_SUCCESS = re.compile(r"test result: ok\. (\d+) passed;.* finished in (\S+)")


def summarize(lines: Iterable[str]) -> Iterator[str]:
    """Reduce the output of each successful test program to its counts and skips. All other output is kept."""
    program = test = ""
    pending: list[str] = []
    skipped: dict[str, str] = {}
    for line in lines:
        if found := _PROGRAM.match(line):
            yield from filter(None, pending)
            program, pending, skipped = found[1] or found[2], [], {}
        elif found := _SUCCESS.match(line):
            if count := int(found[1]):
                yield f"{program}: {count - len(skipped)} passed, {len(skipped)} skipped in {found[2]}"
            yield from (f"  SKIPPED {name}: {reason}" for name, reason in skipped.items())
            pending, skipped = [], {}
        else:
            pending.append(line)
            if found := _OUTPUT_OF_TEST.match(line):
                test = found[1]
            elif line.startswith("skipped: "):
                skipped.setdefault(test, line.removeprefix("skipped: "))
    yield from filter(None, pending)


def main(arguments: list[str]) -> int:
    # Compiling has no deadline. Cargo cannot compile documentation tests without running them.
    build = ["cargo", "test", "--quiet", "--no-run", *arguments]
    if "--doc" not in arguments and (status := subprocess.call(build)):
        return status
    command = ["timeout", "--kill-after=10", str(_DEADLINE_S), "cargo", "test", "--color=never", "--no-fail-fast"]
    command += [*arguments, *([] if "--" in arguments else ["--"]), "--show-output"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace") as cargo:
        try:
            for line in summarize(line.rstrip() for line in cargo.stdout):
                print(line, flush=True)
        except KeyboardInterrupt:
            cargo.terminate()  # `timeout` has its own process group, which Ctrl-C does not reach.
    if cargo.returncode == _TIMED_OUT:
        print("weft: a Rust test did not finish; each has deadlines, so this is a defect")
    return cargo.returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
