"""Changes valid inputs at random: their bytes, their words, or a value inside MessagePack."""

import re
from collections.abc import Sequence
from contextlib import suppress
from random import Random
from typing import Any

import msgspec

BYTES_MAX = 128 << 10
"""Linux's limit for a variable or an argument. Quadratic work takes minutes at this size."""
_WORD = re.compile(rb""""[^"]{0,200}"|'[^']{0,200}'|-?\d+|[A-Za-z_]+""")
_NUMBERS = (0, 1, -1, 255, 65_536, 2**31, 2**32, 2**53 - 1, 2**53, 2**62, 2**63 - 1, -(2**63), 2**64 - 1)
_WORDS = (
    *(b"%d" % number for number in (*_NUMBERS, 2**64, 10**400)),
    *(b"9" * 5_000, b"1e999", b"1e-999", b"nan", b"inf", b"0.5", b"1_0", b"0x10", "²".encode(), "٣".encode()),
    *(b"null", b"true", b"None", b"[]", b"{}", b"()", b'""', b"''", b"[[]]", b"[0,0]", b'"\\ud800"', b'"\\u0000"'),
    *(b'"%s"' % (b"a" * 60_000), b'"0001-01-01T00:00:00+23:59"', b'"http://["', b"a" * 300, b"1+" * 20_000 + b"1"),
    *(b"[" * 20_000 + b"]" * 20_000, b'{"x":' * 5_000 + b"0" + b"}" * 5_000, b"-" * 20_000 + b"1"),
    *(b"\xe9", b"\0", b"\r\n", b"\xef\xbb\xbf", b"\xff\xfe", "😀".encode(), "℀".encode(), b"%ff", b"%2F", b".."),
    *(bytes([letter]) for letter in b" \"'\\/:@,;.?#%&=~$[](){}-"),
    b"://",
    b"http://",
)
_NESTED_FIELD = b"\xa1x" + b"\x91" * 20_000 + b"\xc0"
_VALUES = (*_NUMBERS, None, True, 0.5, float("nan"), "", "a" * 60_000, "[" * 300, "9" * 5_000, b"", b"\xff", [], {})


def mutated(seeds: Sequence[bytes], random: Random) -> bytes:
    """One of the seeds, with up to three changes."""
    content = random.choice(seeds)
    for _ in range(random.choice((1, 1, 2, 3))):
        content = _changed(content, random.choice(seeds), random)[:BYTES_MAX]
    return content


def _changed(content: bytes, other: bytes, random: Random) -> bytes:
    start = random.randint(0, len(content))
    end = min(len(content), start + random.choice((1, 1, 2, 4, 8, 16)))
    match random.randrange(12):
        case 0:
            return content[:start]
        case 1:
            return content[:start] + random.randbytes(end - start) + content[end:]
        case 2:
            number = random.choice(_NUMBERS) % 2**64
            return content[:start] + number.to_bytes(8, "little")[: end - start] + content[end:]
        case 3:
            return content[:start] + other[random.randint(0, len(other)) :]
        case 4:
            piece = content[start:end] if random.randrange(2) else random.choice(_WORDS)[:8]
            times = random.choice((0, 2, 70, (BYTES_MAX - len(content)) // max(1, len(piece))))
            return content[:start] + piece * times + content[end:]
        case 5:
            return content[:start] + random.choice(_WORDS) + content[start:]
        case 6 if b"{" in content:
            return content.replace(b"{", b'{"x":%s,' % random.choice(_WORDS), 1)
        case 6 if content and 0x80 <= content[0] < 0x8F:
            return bytes([content[0] + 1]) + _NESTED_FIELD + content[1:]
    with suppress(ValueError, TypeError, RecursionError):
        return msgspec.msgpack.encode(_with_other_value(msgspec.msgpack.decode(content), random))
    if words := list(_WORD.finditer(content)):
        word = random.choice(words)
        new = random.choice(_WORDS) if random.randrange(4) else random.choice(_WORD.findall(other) or [b""])
        return content[: word.start()] + new + content[word.end() :]
    return content + random.choice(_WORDS)


def _with_other_value(value: Any, random: Random) -> Any:
    if not (isinstance(value, list | dict) and value and random.randrange(8)):
        return random.choice(_VALUES)
    key = random.choice(list(value)) if isinstance(value, dict) else random.randrange(len(value))
    value[key] = _with_other_value(value[key], random)
    return value
