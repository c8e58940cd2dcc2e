"""Files of NumPy, safetensors and Transformers, compared with their readers."""

import json
import math
from collections.abc import Mapping
from pathlib import Path
from random import Random
from typing import Any

import numpy as np
import pytest
import safetensors.numpy

from tests.process.arrays.locations import Folder
from tests.process.arrays.test_loading import assert_same
from weft.errors import BadArgument

_DTYPES = ["u1", "i1", "i2", "u4", "i8", "f2", "f4", "f8", "c8"]
_NAMES = ["weight", "a.b.0", "größe", "with space", "a/b", 'quote"', "format"]


def compare_numpy(random: Random, location: Folder) -> None:
    arrays = _random_arrays(random, [*_DTYPES, ">i4", "S3", "M8[ms]", "i2,>f8"])
    arrays = {name: array.T if random.random() < 0.5 else array for name, array in arrays.items()}
    if random.random() < 0.5:
        np.save(path := location.root / "in.npy", next(iter(arrays.values())))
        assert_same(location.load(path), np.load(path))
        assert_same(np.load(location.save("runs[1]/out.npy")), np.load(path))
        return
    random.choice([np.savez, np.savez_compressed])(path := location.root / "in.npz", **arrays)
    found = location.load(path)
    for file in (path, location.save("out.npz")):
        with np.load(file) as expected:
            assert_same(found, dict(expected))


def compare_safetensors(random: Random, location: Folder) -> None:
    metadata = random.choice([None, {"format": "np"}, {"é": "", "step": "7"}])
    content = safetensors.numpy.save(_random_arrays(random, _DTYPES), metadata)
    (path := location.root / "in.safetensors").write_bytes(
        _edited(random, content) if random.random() < 0.8 else content
    )
    try:
        tensors, metadata = _read_safetensors(path)
    except safetensors.SafetensorError:
        with pytest.raises(BadArgument):
            location.load(path)
        return
    found = location.load(path)
    for expected, notes in ((tensors, metadata), _read_safetensors(location.save("out.safetensors"))):
        assert_same(found, expected)
        assert found.metadata == notes


def compare_transformers(random: Random, location: Folder) -> None:
    """Several versions of a model are saved to one folder, which leaves old files, and a download may lack one."""
    import torch
    from transformers import GPT2Config, GPT2LMHeadModel

    torch.manual_seed(random.getrandbits(32))
    sizes = {"vocab_size": 64, "n_positions": 8, "n_embd": 8, "n_layer": 1, "n_head": 1}
    config = GPT2Config(**sizes, bos_token_id=0, eos_token_id=0, tie_word_embeddings=random.random() < 0.5)
    folder, dtype = location.root / "model", random.choice([torch.float32, torch.float16, torch.bfloat16])
    variants = random.choices([None, None, "fp16"], k=random.randint(1, 2))
    for variant in variants if None in variants else ["fp16"]:
        model = GPT2LMHeadModel(config).to(dtype)
        model.save_pretrained(folder, variant=variant, max_shard_size=random.choice([2000, 3000, 10**9]))
    if random.random() < 0.3 and (shards := sorted(folder.glob("*-of-*"))):
        random.choice(shards).unlink()
        if len(variants) == 1 and random.random() < 0.5:
            next(folder.glob("*.index*")).unlink()
    try:
        expected = GPT2LMHeadModel.from_pretrained(folder, variant=None if None in variants else "fp16")
    except OSError:
        with pytest.raises((BadArgument, FileNotFoundError)):
            location.load(folder, "torch")
        return
    # Transformers restores ties from the configuration, and `named_parameters` omits them.
    found = location.load(folder, "torch", as_is=len(variants) > 1)
    torch.testing.assert_close(found, dict(expected.named_parameters()), rtol=0, atol=0)
    expected.config.save_pretrained(saved := location.save("out/model.safetensors").parent)
    again = GPT2LMHeadModel.from_pretrained(saved)
    torch.testing.assert_close(again.state_dict(), expected.state_dict(), rtol=0, atol=0)


def _random_arrays(random: Random, dtypes: list[str]) -> dict[str, Any]:
    arrays = {}
    for name in random.sample(_NAMES, random.randint(1, 4)):
        shape, dtype = random.choices([0, 1, 3, 7, 20, 20], k=random.randrange(4)), np.dtype(random.choice(dtypes))
        arrays[name] = np.frombuffer(random.randbytes(math.prod(shape) * dtype.itemsize), dtype).reshape(shape)
    return arrays


def _read_safetensors(path: Path) -> tuple[dict[str, Any], Mapping[str, str]]:
    with safetensors.safe_open(path, "np") as file:
        return safetensors.numpy.load_file(path), file.metadata() or {}


def _edited(random: Random, content: bytes) -> bytes:
    """The file as another writer, or a failed copy, might leave it."""
    end = 8 + int.from_bytes(content[:8], "little")
    header, data = json.loads(content[8:end]), content[end:]
    name = random.choice(sorted(header.keys() - {"__metadata__"}))
    entry, before, after = header[name], "", ""
    match random.randrange(9):
        case 0:
            data = random.choice([data[:-1], data + b"\0", data + content])
        case 1:
            header["__metadata__"] = random.choice([None, [], "", {"step": 7}, {name: name}])
        case 2:
            entry["data_offsets"] = [offset + random.choice([0, 4, 0.0]) for offset in entry["data_offsets"]]
        case 3:
            entry["shape"] = [*entry["shape"], random.choice([1, 1.0, -1, True, 2])]
        case 4:
            entry[random.choice(["dtype", "unknown"])] = random.choice(["I32", "f32"])
        case 5:
            header["copy"] = entry
        case 6:
            del header[name]
        case 7:
            before, after = random.choice(["", " " * 70, "\ufeff"]), random.choice(["", "\n", "\0"])
    items = random.sample(sorted(header.items()), len(header))
    text = (before + json.dumps(dict(items), indent=random.choice([None, 1])) + after).encode()
    return len(text).to_bytes(8, "little") + text + data
