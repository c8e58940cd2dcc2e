"""How the processes of one program share its memory on this machine."""

from collections.abc import Sequence


def share_out(total_bytes: int, uses: Sequence[int], least_bytes: int) -> list[int]:
    """Divide memory among processes by what each uses: those that use little keep that, and the others get equal parts.

    Each gets at least `least_bytes`, even if that is more than there is.
    """
    shares = [0] * len(uses)
    left_bytes, waiting = total_bytes, len(uses)
    for index in sorted(range(len(uses)), key=lambda index: uses[index]):
        shares[index] = max(least_bytes, min(uses[index], left_bytes // waiting))
        left_bytes, waiting = max(0, left_bytes - shares[index]), waiting - 1
    # What nobody uses now is for whoever grows next.
    return [share + left_bytes // len(uses) for share in shares]


def within_free_memory(
    total_bytes: int, due: Sequence[int], given: Sequence[int], held: Sequence[int], least_bytes: int
) -> list[int]:
    """The shares that can be given now. One that is `due` to grow beyond what was `given` gets only free memory.

    A process whose share shrinks needs time to evict, and the others could fill theirs much faster.
    """
    kept = [max(least_bytes, min(one, before)) for one, before in zip(due, given, strict=True)]
    free_bytes = max(0, total_bytes - sum(map(max, kept, held)))
    missing = [max(0, one - max(share, holds)) for one, share, holds in zip(due, kept, held, strict=True)]
    return [
        min(one, max(share, holds) + free_bytes * more // max(1, sum(missing)))
        for one, share, holds, more in zip(due, kept, held, missing, strict=True)
    ]
