"""Reads the transcripts of a guide, and replays them in a shell and a Python interpreter on each machine.

A `console` block has commands after `$ `, or after `[bob]$ ` for another machine than `ada`. A `pycon` block has Python
after `>>> `, and runs on `bob` if its first line ends in `# on bob`. The other lines are the expected output, in which
`...` stands for any text. After the comment `<!-- numbers vary -->`, the block's numbers may differ too.
"""

import json
import re
import shlex
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from harness.machines import Machine

TRANSCRIPT = re.compile(
    r"^(?P<varies><!-- numbers vary -->\n\n)?```(?P<language>console|pycon)\n(?P<text>.*?)^```",
    re.MULTILINE | re.DOTALL,
)
PROMPTS = {
    "console": re.compile(r"^(?:\[(?P<machine>\w+)\])?\$ (?P<typed>(?:.*\\\n)*.*\n)", re.MULTILINE),
    "pycon": re.compile(r"^>>> (?P<typed>.*\n(?:\.\.\.(?: .*)?\n)*)", re.MULTILINE),
}
DONE = "exit status of the step:"
INTERPRETER = f"""
import code, json, os, sys
os.dup2(1, 2)
interpreter = code.InteractiveInterpreter({{"__name__": "__main__"}})
for line in sys.stdin:
    is_incomplete = interpreter.runsource(json.loads(line), "<stdin>")
    print({DONE!r}, int(is_incomplete))
"""


@dataclass(frozen=True)
class Step:
    machine: str
    language: str
    typed: str
    shown: str
    numbers_vary: bool

    def matches(self, output: str) -> bool:
        """Whether the output is the one shown. Spacing and the widths of tables are ignored.

        So are warnings about stalls, which a job gets once a busy machine has made it take 30 s.
        """
        period = "the last 30 s" if "was stalled" in self.shown else r"(the last 30 s|its ([3-9]\d|\d{3,})\.\d s)"
        output = re.sub(
            rf"^weft: \S+ was stalled on memory for \d+% of {period}\. .*\n", "", output, flags=re.MULTILINE
        )

        def normalize(text: str) -> str:
            if self.numbers_vary:
                text = re.sub(r"\b[0-9a-f]{8,}\b|\d+([.,]\d+)*( [KMG]iB| bytes)?", "0", text)
            return " ".join(re.sub(r"([─━])+", r"\1", text).split())

        pattern = ".*".join(re.escape(part.strip()) for part in normalize(self.shown).split("..."))
        return re.fullmatch(pattern, normalize(output)) is not None


def steps_of(page: str) -> Iterator[Step]:
    for block in TRANSCRIPT.finditer(page):
        language, text = block["language"], block["text"]
        prompts = list(PROMPTS[language].finditer(text))
        assert [prompt.start() for prompt in prompts[:1]] == [0], f"this block must begin with a prompt:\n{text}"
        elsewhere = re.match(r">>> .*# on (\w+)\n", text)
        for prompt, end in zip(prompts, [*(one.start() for one in prompts[1:]), len(text)], strict=True):
            machine = prompt.groupdict().get("machine") or (elsewhere[1] if elsewhere else "ada")
            typed = re.sub(r"\n\.\.\. ?", "\n", prompt["typed"])
            yield Step(machine, language, typed, text[prompt.end() : end], block["varies"] is not None)


class Terminal:
    """A machine's shell and interpreter, which keep their state between steps."""

    def __init__(self, machine: Machine, stack: ExitStack, wrapper: Sequence[str]) -> None:
        self._programs = {
            "console": stack.enter_context(machine.start(*wrapper, "bash", "--norc")),
            "pycon": stack.enter_context(machine.start(sys.executable, "-u", "-c", INTERPRETER)),
        }
        for program in self._programs.values():
            stack.callback(program.kill)
        self.type("console", "exec 2>&1; export COLUMNS=100")

    def type(self, language: str, typed: str) -> tuple[int, str]:
        """Return the exit status and the output."""
        program, output = self._programs[language], ""
        assert program.stdin is not None
        assert program.stdout is not None
        if language == "console" and typed.startswith("weft up") and "--join" not in typed:
            # It shows the secret only on a terminal.
            typed = f"script --quiet --return --command {shlex.quote(typed)} /dev/null"
        line = json.dumps(typed) if language == "pycon" else f'{{ {typed}\n}} </dev/null; echo "{DONE} $?"'
        print(line, file=program.stdin, flush=True)
        while DONE not in output:
            more = program.stdout.readline()
            assert more, f"the terminal exited at {typed}{output}"
            output += more
        output, _, status = output.partition(DONE)
        # An interactive shell prints only the word.
        return int(status), re.sub(r"^bash: line \d+: +\d+ Killed .*", "Killed", output, flags=re.MULTILINE)


@contextmanager
def terminals(machines: list[Machine], wrapper: Sequence[str]) -> Iterator[dict[str, Terminal]]:
    """A terminal on each machine, whose shell is started through the command `wrapper`."""
    with ExitStack() as stack:
        yield {machine.name: Terminal(machine, stack, wrapper) for machine in machines}
