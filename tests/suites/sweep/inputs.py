"""Writes the files that the programs of the sweep read."""

import json
import math
import random
import struct
import subprocess
import wave
from collections.abc import Mapping, Sequence
from pathlib import Path

ROW_COUNT = 40_000
IMAGE_SIDE = 640


def write_inputs(folder: Path, sources: Mapping[str, str], commands: Sequence[str]) -> None:
    """Write generated data and these sources, and run the commands that derive further files from them."""
    rng = random.Random(1)
    vocabulary = ["".join(rng.choices("etaoinshrdlu", k=rng.randint(2, 9))) for _ in range(5_000)]
    lines = [" ".join(rng.choices(vocabulary, k=8)) for _ in range(ROW_COUNT)]
    rows = [(number, rng.choice(vocabulary), rng.randrange(10**6)) for number in range(ROW_COUNT)]
    genome = "".join(rng.choices("ACGT", k=200_000))
    texts = {
        "words": lines,
        "changed": [line.upper() if number % 97 == 0 else line for number, line in enumerate(lines)],
        "short": lines[:2_000],
        "numbers": [str(value) for _, _, value in rows],
        "table.csv": ["id,name,value", *(",".join(map(str, row)) for row in rows)],
        "data.json": [json.dumps([{"id": number, "name": name, "value": value} for number, name, value in rows])],
        "doc.xml": ["<r>", *(f'<e id="{number}" v="{value}">{name}</e>' for number, name, value in rows), "</r>"],
        "doc.md": [f"## {line[:12]}\n\n*{line}* and `{line[:5]}`\n" for line in lines[:5_000]],
        "graph.dot": ["digraph {", *(f"n{rng.randrange(node)} -> n{node};" for node in range(1, 80)), "}"],
        "genome.fa": [">genome", genome],
        "family.fa": [f">s{number}\n{_mutated(genome[:200], rng)}" for number in range(20)],
        "reads.fa": [f">r{at}\n{genome[at : at + 100]}" for at in range(0, 190_000, 100)],
        "formula.cnf": ["p cnf 150 600", *(_clause(rng) for _ in range(600))],
    }
    for name, content in texts.items():
        (folder / name).write_text("\n".join(content) + "\n")
    for name, source in sources.items():
        (folder / name).write_text(source)
    _write_media(folder, rng)
    for command in commands:
        subprocess.run(["/bin/sh", "-ec", command], cwd=folder, check=True, stdout=subprocess.DEVNULL, timeout=120)


def _mutated(sequence: str, rng: random.Random) -> str:
    return "".join(rng.choice("ACGT") if rng.random() < 0.1 else base for base in sequence)


def _clause(rng: random.Random) -> str:
    return " ".join(str(variable * rng.choice((1, -1))) for variable in rng.sample(range(1, 151), 3)) + " 0"


def _write_media(folder: Path, rng: random.Random) -> None:
    side = range(IMAGE_SIDE)
    pixels = bytes(value & 255 for y in side for x in side for value in (x ^ y, x * y >> 7, x + rng.randrange(8)))
    (folder / "image.ppm").write_bytes(f"P6 {IMAGE_SIDE} {IMAGE_SIDE} 255\n".encode() + pixels)
    samples = [round(9_000 * math.sin(at * at / 3e6)) + rng.randrange(200) for at in range(200_000)]
    with wave.open(str(folder / "sound.wav"), "wb") as sound:
        sound.setparams((1, 2, 48_000, 0, "NONE", ""))
        sound.writeframes(struct.pack(f"<{len(samples)}h", *samples))
