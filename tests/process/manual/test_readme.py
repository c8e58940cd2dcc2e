"""The programs of README.md run as they are, in order and again."""

import re
from pathlib import Path

from tests.process.conftest import Pool
from weft.config.cluster_variables import COORDINATOR

PROGRAMS = re.findall(r"```python\n(.*?)```", (Path(__file__).parents[3] / "README.md").read_text(), re.DOTALL)


def test_programs_of_readme_run_twice(pool: Pool) -> None:
    pool.lend("ada", 800)
    for number, program in enumerate(PROGRAMS * 2):
        child = pool.crew.start(f"program {number}", "-c", program, environment={COORDINATOR: pool.url})
        said = re.findall(r"print\(.*\)\s+# (\S+)", program)
        assert said, "each program shows a result"
        child.line_with(said[0], 30.0)
        assert child.wait(30) == 0
