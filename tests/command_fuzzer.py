"""Random commands of every type. Most refer to things that exist, and some have a hostile value."""

import enum
import random
import typing
from types import UnionType

import msgspec

from weft.model import commands
from weft.model.array import ArrayDescription
from weft.model.array_rows import NO_HISTORY
from weft.model.ids import AttachmentId, Incarnation, NodeId, RegionId, RegionName
from weft.model.object import GONE_REASONS, ObjectHash
from weft.model.range import RangeId
from weft.model.stripes import STRIPE_BYTES

KINDS = typing.get_args(commands.Command)
_OFTEN = (
    commands.AdmitBeat,
    commands.RegisterNode,
    commands.PlanRegion,
    commands.ConfirmRegion,
    commands.OpenAttachment,
    commands.ResizeArray,
)
_RARELY = (commands.DestroyCluster, commands.RemoveNode, commands.BanMachine, commands.DrainNode, commands.GiveUpNode)
_WEIGHTS = [
    4 if kind in _OFTEN else 0.05 if kind is commands.DestroyCluster else 0.3 if kind in _RARELY else 1
    for kind in KINDS
]
_HOSTILE = {
    int: (-1, 0, 2**16, 2**31, 2**53 - 1, 2**53, 2**63, 2**64 - 1, -(2**63)),
    float: (-1.0, 0.0, 1e9, 1e308, float("inf"), float("nan")),
    str: ("", ".", "..", "/", " ", "a\n", "\0", "ü\u202e", "~", "{0}%s", "A" * 64, "x" * 257, "x" * 5_000),
    bytes: (b"", b"\0", bytes(31), bytes(5_000)),
}


class CommandFuzzer:
    """`hostility` is the chance that a value is hostile."""

    def __init__(self, seed, hostility=0.03):
        self.rng, self._hostility = random.Random(seed), hostility

    def command(self, state):
        self._state = state
        self._region = self._pick([region for _, region in sorted(state.regions.items())], None)
        self._node = self._pick([node for _, node in sorted(state.nodes.items())], None)
        command = self._value(self.rng.choices(KINDS, _WEIGHTS)[0], "")
        return self._with_rows(command) if isinstance(command, commands.PlanRegion) else command

    def _with_rows(self, plan):
        """Most arrays get a size that fits their shape, or no command could resize them."""
        if plan.array is None or self.rng.random() < 0.3:
            return plan
        array = ArrayDescription(label="uint8", shape=(1 + self.rng.randrange(3), 1), descr="'|u1'")
        row_bytes = self.rng.choice((0, 1_000, STRIPE_BYTES))
        return msgspec.structs.replace(plan, array=array, size_bytes=len(array.header()) + array.rows * row_bytes)

    def _pick(self, known, otherwise):
        return self.rng.choice(known) if known and self.rng.random() < 0.85 else otherwise

    def _value(self, hint, name):
        rng, origin, parts = self.rng, typing.get_origin(hint), typing.get_args(hint)
        if origin is typing.Annotated:
            return self._value(parts[0], name)
        if origin in (typing.Union, UnionType):
            return self._value(rng.choice(parts), name)
        if origin is dict:
            return {self._value(parts[0], name): self._value(parts[1], name) for _ in range(rng.randrange(3))}
        if origin is frozenset or (origin is tuple and parts[-1] is ...):
            return origin(self._value(parts[0], name) for _ in range(rng.randrange(3)))
        if origin is tuple:
            return tuple(self._value(part, name) for part in parts)
        if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
            return hint(**{one.name: self._value(one.type, one.name) for one in _fields(hint)})
        if isinstance(hint, type) and issubclass(hint, enum.Enum):
            return rng.choice(list(hint))
        plain = getattr(hint, "__supertype__", hint)
        if plain in _HOSTILE and rng.random() < self._hostility:
            return rng.choice(_HOSTILE[plain])
        return self._usual(hint, plain, name)

    def _usual(self, hint, plain, name):
        rng, state, region, node = self.rng, self._state, self._region, self._node
        number = rng.randrange(12)
        known = {
            NodeId: lambda: node.node_id if node and rng.random() < 0.7 else f"n{number}",
            Incarnation: lambda: node.incarnation if node and node.incarnation and number else 1 + rng.randrange(99),
            RegionId: lambda: region.region_id if region else "r" + "0" * 16,
            RegionName: lambda: region.name if region and rng.random() < 0.7 else f"r{number}",
            AttachmentId: lambda: self._pick(region.attachment_ids if region else (), "a" + "0" * 16),
            ObjectHash: lambda: f"{number:064x}",
            RangeId: lambda: self._pick(sorted(state.ranges.keys()), "r-1-1"),
        }
        if hint in known:
            return known[hint]()
        if plain is int:
            sizes = {"size_bytes": STRIPE_BYTES * (1 + number), "lend_bytes": STRIPE_BYTES * 50 * number}
            if region and region.array and region.array.rows and number:
                sizes |= _array_numbers(region)
            return sizes.get(name, rng.randrange(3) + (name not in ("index", "indices", "above")))
        if plain is str:
            return {"key": f"{number:064x}", "gone": rng.choice(GONE_REASONS)}.get(name, f"t{number % 4}")
        if plain is bytes:
            return bytes([number]) * (16 if name in ("gid", "log_id") else 32)
        return {bool: rng.random() < 0.3, float: rng.random(), msgspec.UnsetType: msgspec.UNSET}.get(plain)


def _array_numbers(region):
    return {
        "row_bytes": (region.size_bytes - len(region.array.header())) // region.array.rows,
        "cut_count": (region.rows or NO_HISTORY).cut_count,
        "layout_generation": region.layout.generation,
    }


_FIELDS = {}


def _fields(kind):
    if kind not in _FIELDS:
        _FIELDS[kind] = msgspec.structs.fields(kind)
    return _FIELDS[kind]
