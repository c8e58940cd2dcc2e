"""The tree of all errors.

    WeftError
    ├── Rejected                     the caller asked for something impossible
    │   ├── NotFound                 ClusterNotFound · NodeNotFound · EndpointNotFound · RegionNotFound
    │   │                            CacheNotFound · ChainNotFound · QuotaNotFound
    │   │                            AttachmentNotFound · RouteNotFound · PlacementNotFound · NoSuitableNode
    │   │                            ModelNotAvailable · ObjectNotFound · CommitteeNotFound · ReceiptNotFound
    │   ├── Conflict                 ClusterExists · NodeExists · IncarnationRetired · RegionExists · RegionNotReady
    │   │                            RegionSealed · RegionNotSealed · RegionInUse · AttachmentConflict
    │   │                            CapacityExceeded (ArrayTooLarge) · NotYet · PositionAhead · ObjectConflict
    │   │                            BeatReplayed · NodeBanned · RotationRefused · ObjectReplaced · QuotaExceeded
    │   │                            ObjectBeingDeleted · ReceiptPending · NoSnapshots · AnswerForgotten
    │   ├── Gone                     WorkerReset · PositionCompacted
    │   ├── Invalid                  MalformedJson · InvalidField · BadAddress · BodyTooLarge · MethodNotAllowed
    │   │                            HeadTooLarge · UnsupportedMedia · BadHex · BadArgument (a ValueError too)
    │   │                            BadReceipt
    │   ├── Unauthorized             MissingToken · BadToken
    │   ├── CrossOrigin · ReadOnlyToken
    │   ├── Misconfigured · BadSignature · VoteRefused · BadMessage · BadShare · NonceReused
    │   └── RefusedByPeer            BadFrame · UnsupportedVersion · WrongCluster · WrongSecret · NotAuthenticated
    │                                GrantForged · GrantExpired · StaleGeneration · ExtentLost · UnknownHandle
    │                                OutOfRange · ReadOnly · TooLarge · NotSupported · TlsMismatch
    │                                CertificateRefused · FlushInterrupted
    ├── Failed                       a machine, a disk or a deadline failed
    │   ├── Unavailable (NotTheWriter) · LenderSilent · CloudProfileOff · Internal · PoolUnavailable
    │   ├── AdmissionRejected · QueueFullDropped
    │   ├── NodeUnavailable · NotReached · OutcomeUnknown
    │   ├── Busy · ShuttingDown · NoMemory · PeerInternal
    │   ├── TimedOut · Disconnected · Unreachable · Cancelled · Closed
    │   ├── StillExported            (a BufferError too)
    │   ├── PageUnavailable · NoPrivilege · CommitteeFailed
    │   ├── ObjectUnavailable · ObjectNotStored · ObjectCorrupt · StoreFull
    │   ├── StoreFailed (StoreUnreadable)
    │   ├── JournalFailed            JournalLocked · PositionTaken · JournalTrimmed · BatchTooLarge
    │   │                            LaterVersion
    │   │   └── JournalDamaged       LogForked
    │   ├── SnapshotFailed           SnapshotDamaged
    │   └── LayerFailed              LayerUnknown · LayerRefused (BlobTooLarge) · BlobMissing (BlobPruned)
    │                                BlobDamaged · BlobForeign · NoLayer · NotAvailableYet
    │                                PrimaryUnhealthy · ReconciliationFailed · PendingFailed
    └── Broken                       an invariant does not hold; nothing should catch it

There is a class for each error that a caller handles differently. `code` is stable and for programs. `temporary` says
whether trying again may help. The facts are fields, and the sentence comes last and is for people. Lower-case codes
come from the native core and the wire protocol, upper-case ones from the HTTP API. `weft.api.errors` maps errors to
HTTP statuses and bodies; nothing here knows HTTP.
"""

# ruff: noqa: F403 — the tree is split over files by subject, and imported as a whole.

import re
from collections.abc import Mapping
from typing import Any

from weft.model.errors.control import *
from weft.model.errors.dataplane import *
from weft.model.errors.ledger import *
from weft.model.errors.objects import *
from weft.model.errors.receipts import *
from weft.model.errors.request import *
from weft.model.errors.tree import *
from weft.model.errors.tree import Failed, WeftError
from weft.model.remedy import with_remedy


def _leaves(root: type[WeftError]) -> dict[str, type[WeftError]]:
    """Every class of the tree by its code."""
    found = {root.code: root}
    for child in root.__subclasses__():
        found.update(_leaves(child))
    return found


# The native core ends its messages with the number of the system's error.
_SYSTEM_ERROR = re.compile(r"\(os error ([0-9]+)\)")
BY_CODE: Mapping[str, type[WeftError]] = _leaves(WeftError)


def from_code(code: str, message: str, facts: Mapping[str, Any] | None = None) -> WeftError:
    """Make the error with this code. An unknown code gives a `Failed` with its message and facts."""
    known = BY_CODE.get(code)
    if known is None:
        return Failed(message, **{**(facts or {}), "unknown_code": code})
    return known(message, **(facts or {}))


def from_native(code: str, message: str, facts: Mapping[str, Any] | None = None) -> WeftError:
    """Make an error of the native core, with advice for system errors. Its code `internal` means a peer's bug."""
    number = errno_in(message)
    return from_code(code, message if number is None else with_remedy(message, number), facts)


def errno_in(message: str) -> int | None:
    """The number of the system error in a message of the native core, if it has one."""
    found = _SYSTEM_ERROR.search(message)
    return None if found is None else int(found[1])
