"""Draws the README's chart from the output of `make bench-jobs`.

python -m benches.jobs.chart benches/out/jobs.json > docs/real-jobs.svg
"""

import json
import math
import statistics
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

_JOBS = {"lightgbm": "LightGBM", "sklearn": "scikit-learn", "duckdb": "DuckDB", "pandas": "pandas", "polars": "Polars"}
_MEAN = "geometric mean"
_WEFT, _SWAP = "#1f6feb", "#9aa5b1"
# Weft's modes are what most users get. A label is also the heading of a column in docs/reference/benchmarks.md.
_MODES = {
    "loopback-user": ("Weft, loopback", _WEFT),
    "swap-file": ("swap, fast local disk", _SWAP),
    "zswap": ("zswap", _SWAP),
    "link-user": ("Weft, 0.5 ms RTT", _WEFT),
    "cloud-disk": ("swap, cloud disk", _SWAP),
}
_MODES_OF_EACH_JOB = ("link-user", "cloud-disk")
_PERCENT = 50
_FONT = 'font-family="system-ui, sans-serif" font-size="12" fill="#16202a"'
# The layout, in pixels.
_WIDTH, _LEFT, _TOP, _SCALE, _ROW, _GAP = 720, 250, 44, 430, 16, 10

Ratios = Mapping[tuple[str, str], float | None]
"""By job and mode. None for a run that did not finish."""


def chart(ratios: Ratios) -> str:
    """The SVG. It has a white background, so that it is legible on dark pages too."""
    groups = {_MEAN: {mode: _mean([ratios[job, mode] for job in _JOBS]) for mode in _MODES}}
    groups |= {name: {mode: ratios[job, mode] for mode in _MODES_OF_EACH_JOB} for job, name in _JOBS.items()}
    ratio_max = math.ceil(max(ratio or 1 for group in groups.values() for ratio in group.values()))
    bars, bottom = list[str](), _TOP
    for name, group in groups.items():
        bars += _group(name, group, bottom, ratio_max)
        bottom += len(group) * _ROW + _GAP
    title = f"Run time with {_PERCENT}% of memory local, relative to all local (lower is better)"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {bottom + 24}" width="{_WIDTH}" {_FONT}>',
        '<rect width="100%" height="100%" fill="#fff"/>',
        f'<text x="8" y="24" font-size="15" font-weight="600">{title}</text>',
    ]
    for tick in range(ratio_max + 1):
        x = _LEFT + _SCALE * tick / ratio_max
        parts += [f'<path d="M{x:.0f} {_TOP}V{bottom}" stroke="#e4e9ee"/>', _text(x, bottom + 14, f"{tick}x", "middle")]
    return "\n".join([*parts, *bars, "</svg>\n"])


def _mean(ratios: Sequence[float | None]) -> float | None:
    finished = [ratio for ratio in ratios if ratio is not None]
    return statistics.geometric_mean(finished) if len(finished) == len(ratios) else None


def _group(name: str, ratios: Mapping[str, float | None], top: int, ratio_max: int) -> Iterator[str]:
    yield f'<text x="8" y="{top + 11}" font-weight="600">{name}</text>'
    for row, (mode, ratio) in enumerate(ratios.items()):
        (label, colour), y = _MODES[mode], top + row * _ROW
        width = _SCALE * (ratio or 0) / ratio_max
        value = "did not finish" if ratio is None else f"{ratio:.2f}"
        yield _text(_LEFT - 8, y + 11, label, "end")
        yield f'<rect x="{_LEFT}" y="{y}" width="{width:.0f}" height="{_ROW - 2}" fill="{colour}"/>'
        yield f'<text x="{_LEFT + width + 4:.0f}" y="{y + 11}" aria-label="{name}, {label}">{value}</text>'


def _text(x: float, y: float, text: str, anchor: str = "start") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{text}</text>'


def main(path: str) -> None:
    rows = json.loads(Path(path).read_text())["rows"]
    try:
        sys.stdout.write(chart({(row["job"], row["mode"]): row["ratio"] for row in rows if row["percent"] == _PERCENT}))
    except KeyError as missing:
        raise SystemExit(
            f"{path} has no row for {missing} at {_PERCENT}%; see docs/reference/benchmarks.md for the command"
        ) from None


if __name__ == "__main__":
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    main(sys.argv[1])
