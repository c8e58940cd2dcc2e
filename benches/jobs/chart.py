"""Draws the README's chart from the output of `make bench-jobs`.

python -m benches.jobs.chart benches/out/jobs.json > docs/real-jobs.svg
"""

import json
import math
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

_JOBS = {"lightgbm": "LightGBM", "sklearn": "scikit-learn", "duckdb": "DuckDB", "pandas": "pandas", "polars": "Polars"}
_ENCRYPTED, _PLAIN, _SWAP = "#1f6feb", "#8fb8f6", "#9aa5b1"
# By mode, the bar's colour and its label, which is also the heading of its column in docs/figures.md.
_PANELS = (
    {
        "loopback-tls": ("Weft, loopback", _ENCRYPTED),
        "loopback": ("Weft, loopback, unencrypted", _PLAIN),
        "swap-file": ("swap, fast local disk", _SWAP),
    },
    {
        "link-tls": ("Weft, 0.5 ms RTT", _ENCRYPTED),
        "link": ("Weft, 0.5 ms RTT, unencrypted", _PLAIN),
        "cloud-disk": ("swap, cloud disk", _SWAP),
    },
)
_PERCENT = 50
_FONT = 'font-family="system-ui, sans-serif" font-size="12" fill="#16202a"'
# The layout, in pixels.
_LEFT, _TOP, _PANEL, _GAP, _BAR, _ROW = 96, 98, 300, 44, 13, 54
_WIDTH, _BOTTOM = _LEFT + len(_PANELS) * (_PANEL + _GAP), _TOP + len(_JOBS) * _ROW

Ratios = Mapping[tuple[str, str], float | None]
"""By job and mode. None for a run that did not finish."""


def chart(ratios: Ratios) -> str:
    """The SVG. It has a white background, so that it is legible on dark pages too."""
    shown = [ratios[job, mode] for job in _JOBS for panel in _PANELS for mode in panel]
    ratio_max = math.ceil(max(ratio or 1 for ratio in shown))
    title = f"Run time with {_PERCENT}% of memory local, relative to all local (lower is better)"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {_BOTTOM + 28}" width="{_WIDTH}" {_FONT}>',
        '<rect width="100%" height="100%" fill="#fff"/>',
        f'<text x="{_LEFT}" y="24" font-size="15" font-weight="600">{title}</text>',
        *(_text(_LEFT - 8, _TOP + row * _ROW + _ROW / 2 + 4, name, "end") for row, name in enumerate(_JOBS.values())),
    ]
    for number, panel in enumerate(_PANELS):
        parts += _panel(_LEFT + number * (_PANEL + _GAP), panel, ratios, ratio_max)
    return "\n".join([*parts, "</svg>\n"])


def _panel(left: int, modes: Mapping[str, tuple[str, str]], ratios: Ratios, ratio_max: int) -> Iterator[str]:
    for tick in range(ratio_max + 1):
        x = left + _PANEL * tick / ratio_max
        yield f'<path d="M{x:.0f} {_TOP}V{_BOTTOM}" stroke="#e4e9ee"/>'
        yield _text(x, _BOTTOM + 16, f"{tick}x", "middle")
    for place, (mode, (label, colour)) in enumerate(modes.items()):
        legend_y = _TOP - 56 + place * 17
        yield f'<rect x="{left}" y="{legend_y}" width="10" height="10" fill="{colour}"/>'
        yield _text(left + 15, legend_y + 9, label)
        for row, job in enumerate(_JOBS):
            ratio, y = ratios[job, mode], _TOP + row * _ROW + 5 + place * (_BAR + 1)
            width = _PANEL * (ratio or 0) / ratio_max
            value = "did not finish" if ratio is None else f"{ratio:.2f}"
            yield f'<rect x="{left}" y="{y}" width="{width:.0f}" height="{_BAR}" fill="{colour}"/>'
            yield f'<text x="{left + width + 4:.0f}" y="{y + 11}" aria-label="{_JOBS[job]}, {label}">{value}</text>'


def _text(x: float, y: float, text: str, anchor: str = "start") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{text}</text>'


def main(path: str) -> None:
    rows = json.loads(Path(path).read_text())["rows"]
    try:
        sys.stdout.write(chart({(row["job"], row["mode"]): row["ratio"] for row in rows if row["percent"] == _PERCENT}))
    except KeyError as missing:
        raise SystemExit(
            f"{path} has no row for {missing} at {_PERCENT}%; see docs/figures.md for the command"
        ) from None


if __name__ == "__main__":
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    main(sys.argv[1])
