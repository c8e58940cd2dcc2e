"""The quorum layer: which signatures count, when puts succeed, and reads without some of the validators."""

import asyncio
import re
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.availability.stages import CLUSTER, QuorumStage, SystemClock, check_health, run_on_stage, scan_all
from weft.api.witness import BlobLine, BlobList
from weft.ledger.availability.layer import HEIGHT_LEAP_MAX, Commitment, Cursor, LayerHealth, commit_to
from weft.ledger.availability.layers import EmergencyLayer, HttpxHttp, QuorumLayer, ValidatorAddress
from weft.ledger.availability.layers.merged_listing import Stretch, merge
from weft.ledger.availability.layers.quorum import highest_of, threshold_of
from weft.ledger.availability.layers_from_settings import check_layers
from weft.model.availability import Role
from weft.model.errors import BlobMissing, LayerFailed, LayerRefused, LayerUnknown, Misconfigured
from weft.model.signing_keys import Domain, PublicKey, SigningKey, validator_statement
from weft.runtime.interfaces import Answer

DEADLINE_S = 20.0
BLOB = b"a batch"
run = partial(run_on_stage, QuorumStage, DEADLINE_S)


async def until_healthy(layer):
    """On a busy machine, one probe can be slow enough to count as degraded. The scenario has a deadline."""
    while (health := await layer.probe()) is not LayerHealth.HEALTHY:
        assert health is LayerHealth.DEGRADED


@pytest.mark.parametrize(("count", "threshold"), [(1, 1), (3, 3), (4, 3), (5, 4), (7, 5), (10, 7)])
def test_threshold_of_validators(count: int, threshold: int) -> None:
    assert threshold_of(count, 67) == threshold


def test_put_succeeds_with_three_of_four(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        await stage.witnesses[0].stop()
        receipt = await stage.layer.put(BLOB)
        assert receipt.commitment == commit_to(BLOB)
        await until_healthy(stage.layer)

    run(tmp_path, scenario)


def test_put_without_quorum_names_missing_validators(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        await stage.layer.put(b"the layer knows its height")
        await asyncio.gather(stage.witnesses[0].stop(), stage.witnesses[1].stop())
        began_s = time.monotonic()
        with pytest.raises(LayerFailed, match="3 are required") as failure:
            await stage.layer.put(BLOB)
        assert not isinstance(failure.value, LayerUnknown)
        assert time.monotonic() - began_s < 4.5, "the put waited until its timeout"
        assert set(failure.value.failed) == {witness.running.url for witness in stage.witnesses[:2]}
        assert await check_health(stage.layer) is LayerHealth.UNAVAILABLE

    run(tmp_path, scenario)


def test_failed_put_can_be_repeated(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        await stage.layer.put(b"first")
        await asyncio.gather(stage.witnesses[0].stop(), stage.witnesses[1].stop())
        with pytest.raises(LayerFailed):
            await stage.layer.put(BLOB)
        await asyncio.gather(stage.witnesses[0].start(), stage.witnesses[1].start())
        await stage.layer.put(BLOB)
        assert (await scan_all(stage.layer, Cursor("")))[0] == [b"first", BLOB]

    run(tmp_path, scenario)


def test_scan_does_not_settle_blob_below_threshold(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        await stage.layer.put(b"first")
        await asyncio.gather(stage.witnesses[0].stop(), stage.witnesses[1].stop())
        for _ in range(2):
            with pytest.raises(LayerFailed) as failure:
                await stage.layer.put(BLOB)
            assert not isinstance(failure.value, LayerUnknown), (
                "the caller would take a blob found by a scan for stored"
            )
            assert BLOB in (await scan_all(stage.layer, Cursor("")))[0]

    run(tmp_path, scenario)


def test_slow_validator_gets_blob_too(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        await stage.layer.put(b"first")
        slow, put = stage.layer._validators[0], stage.layer._validators[0].put

        async def put_late(*arguments: Any) -> Any:
            await asyncio.sleep(0.2)
            return await put(*arguments)

        slow.put = put_late  # type: ignore[method-assign]
        commitment = (await stage.layer.put(BLOB)).commitment
        assert not stage.witnesses[0].keeps(commitment)
        await stage.wait_for_all_validators(commitment)

    run(tmp_path, scenario)


def test_merged_listing_waits_for_shorter_lists() -> None:
    def stretch(source: int, heights: list[int], *, is_end: bool) -> Stretch:
        blobs = [BlobLine(commitment=f"{height:064x}", height=height, size_bytes=1) for height in heights]
        return Stretch(source, f"{source:016x}", BlobList(blobs=blobs, next=heights[-1], is_end=is_end))

    merged = merge([stretch(0, [1, 4], is_end=False), stretch(1, [1, 2, 4, 6, 9], is_end=True)], {}, 100)
    # The first list may continue with 5, so 6 must wait.
    assert [line.height for line in merged.lines] == [1, 2, 4]
    assert (merged.is_end, merged.positions) == (False, {f"{0:016x}": 4, f"{1:016x}": 4})
    merged = merge([stretch(0, [5], is_end=True), stretch(1, [6, 9], is_end=True)], merged.positions, 100)
    assert ([line.height for line in merged.lines], merged.is_end) == ([5, 6, 9], True)


class Forger(HttpxHttp):
    """Answers puts itself, as lying validators would. A function gives the name and the signature for each host."""

    def __init__(self, sign: Callable[[str, Commitment], tuple[str, bytes]], keys: dict[str, PublicKey]) -> None:
        super().__init__()
        self._sign, self._keys = sign, keys

    async def send(self, method: str, url: str, **rest: object) -> Answer:
        host, _, tail = url.removeprefix("http://").partition("/")
        if method == "PUT":
            commitment = Commitment(tail.removeprefix("blob/"))
            name, signature = self._sign(host, commitment)
            body = f'"commitment":"{commitment}","height":1,"validator_id":"{name}","signature_hex":"{signature.hex()}"'
        else:
            body = '"status":"healthy","height":0,"public_key":"' + self._keys[host].hex() + '"'
        return Answer(200, {}, f"{{{body}}}".encode())


KEYS = {f"v{number}": SigningKey(bytes([number]) * 32, Domain.VALIDATOR) for number in range(4)}


def failure_of_forged_put(
    sign: Callable[[str, Commitment], tuple[str, bytes]], keys: dict[str, PublicKey]
) -> LayerFailed:
    async def main() -> LayerFailed:
        addresses = [ValidatorAddress(f"http://{host}", key) for host, key in keys.items()]
        layer = QuorumLayer(
            Forger(sign, keys), SystemClock(), addresses, CLUSTER, None, threshold_percent=67, timeout_ms=1_000
        )
        with pytest.raises(LayerFailed) as failure:
            await layer.put(BLOB)
        return failure.value

    return asyncio.run(main())


def sign_statement(key: SigningKey, commitment: Commitment, name: str) -> bytes:
    return key.sign(validator_statement(CLUSTER, commitment, name))


PINNED = {host: key.public for host, key in KEYS.items()}


class HeightForger(Forger):
    """One validator claims an extremely large height, in its health and in its signatures."""

    def __init__(self, keys: dict[str, PublicKey], liar: str) -> None:
        super().__init__(lambda host, commitment: (host, sign_statement(KEYS[host], commitment, host)), keys)
        self._braggart = liar
        self.asked: list[int] = []

    async def send(self, method: str, url: str, **rest: object) -> Answer:
        answer = await super().send(method, url, **rest)
        if f"//{self._braggart}/" in url:
            return answer._replace(body=re.sub(rb'"height":\d+', b'"height":9007199254740000', answer.body))
        if method == "PUT":
            headers = rest["headers"]
            assert isinstance(headers, dict)
            height = int(headers["weft-height"])
            self.asked.append(height)
            # Witnesses refuse a height that is too far ahead of theirs.
            if height > HEIGHT_LEAP_MAX:
                return Answer(422, {}, b"{}")
            return answer._replace(body=answer.body.replace(b'"height":1,', b'"height":%d,' % height))
        return answer


@pytest.mark.parametrize("liar", ["v0", "v3"])
def test_false_height_does_not_move_others(liar: str) -> None:
    async def main() -> None:
        addresses = [ValidatorAddress(f"http://{host}", key) for host, key in PINNED.items()]
        http = HeightForger(PINNED, liar)
        layer = QuorumLayer(http, SystemClock(), addresses, CLUSTER, None, threshold_percent=100, timeout_ms=1_000)
        assert [(await layer.put(blob)).height for blob in (b"one", b"two", b"three")] == [1, 2, 3]
        assert max(http.asked) == 3

    asyncio.run(main())


@pytest.mark.parametrize(
    ("heights", "highest"),
    [
        ([0], 0),
        ([7], 7),
        ([0, 0, 5], 5),
        ([3, 9, 4], 9),
        ([2, 2**52], 2),
        ([2**52, 2**52], 0),
        ([9, 2**30, 2**52], 2**30),
    ],
)
def test_highest_height_ignores_implausible_ones(heights: list[int], highest: int) -> None:
    assert highest_of(heights) == highest


def test_four_valid_signatures_are_enough() -> None:
    async def main() -> None:
        http = Forger(lambda host, commitment: (host, sign_statement(KEYS[host], commitment, host)), PINNED)
        addresses = [ValidatorAddress(f"http://{host}", key) for host, key in PINNED.items()]
        layer = QuorumLayer(http, SystemClock(), addresses, CLUSTER, None, threshold_percent=100, timeout_ms=1_000)
        await layer.put(BLOB)

    asyncio.run(main())


def test_validator_with_several_addresses_counts_once() -> None:
    behind = {"v0": "v0", "v1": "v0", "v2": "v0", "v3": "v3"}

    def sign(host: str, commitment: Commitment) -> tuple[str, bytes]:
        return behind[host], sign_statement(KEYS[behind[host]], commitment, behind[host])

    failure = failure_of_forged_put(sign, {host: KEYS[name].public for host, name in behind.items()})
    assert failure.signed == ["v0", "v3"]
    assert "counted already" in failure.message


def test_two_keys_with_one_name_count_once() -> None:
    failure = failure_of_forged_put(
        lambda host, commitment: ("v0", sign_statement(KEYS[host], commitment, "v0")), PINNED
    )
    assert failure.signed == ["v0"]


def test_invalid_signature_does_not_count() -> None:
    failure = failure_of_forged_put(lambda host, commitment: (host, bytes(64)), PINNED)
    assert failure.signed == []


@pytest.mark.parametrize("what", ["another blob", "another cluster", "another name", "another purpose"])
def test_signature_of_other_statement_does_not_count(what: str) -> None:
    def sign(host: str, commitment: Commitment) -> tuple[str, bytes]:
        key, name, cluster = KEYS[host], host, CLUSTER
        match what:
            case "another blob":
                commitment = commit_to(b"another")
            case "another cluster":
                cluster = PublicKey(bytes(32))
            case "another name":
                name = "other"
            case "another purpose":
                key = SigningKey(bytes([int(host[1:])]) * 32, Domain.PUBLISHER)
        return host, key.sign(validator_statement(cluster, commitment, name))

    assert failure_of_forged_put(sign, PINNED).signed == []


def test_only_configured_key_counts() -> None:
    impostor = SigningKey(b"\x77" * 32, Domain.VALIDATOR)
    failure = failure_of_forged_put(lambda host, commitment: (host, sign_statement(impostor, commitment, host)), PINNED)
    assert failure.signed == []


def test_first_key_of_validator_is_remembered(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        await stage.layer.put(BLOB)
        other = stage.witnesses[0]
        await other.stop()
        other._key = SigningKey(b"\x77" * 32, Domain.VALIDATOR)
        await asyncio.gather(other.start(), stage.witnesses[1].stop())
        with pytest.raises(LayerFailed):
            await stage.layer.put(b"two signatures and an impostor's")

    run(tmp_path, scenario, pinned=False)


def test_wrong_token_is_refused_without_retry(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        await stage.layer.put(b"first")
        for validator in stage.layer._validators:
            validator._server._headers["authorization"] = "Bearer wrong"
        with pytest.raises(LayerRefused, match="token"):
            await stage.layer.put(BLOB)

    run(tmp_path, scenario)


def test_duplicate_validator_names_are_refused_at_start(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        await stage.layer.check_members(5_000)
        await stage.witnesses[3].stop()
        await stage.layer.check_members(5_000)
        for witness in stage.witnesses[:2]:
            await witness.stop()
            witness._name = "the-host"
            await witness.start()
        with pytest.raises(Misconfigured, match="both have the name the-host") as refusal:
            await check_layers({Role.SECONDARY: stage.layer})
        assert refusal.value.variable == "QUORUM_VALIDATORS"
        assert all(witness.running.url in refusal.value.message for witness in stage.witnesses[:2])

    run(tmp_path, scenario)


def test_duplicate_validator_addresses_are_refused_at_start(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        twice = stage.witnesses[0].running.url.replace("127.0.0.1", "localhost")
        stage.layer._validators[1].url = stage.layer._validators[1]._server.url = twice
        with pytest.raises(Misconfigured, match="both have the key"):
            await stage.layer.check_members(5_000)

    run(tmp_path, scenario, pinned=False)


def test_health_check_counts_duplicate_names_once(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        await until_healthy(stage.layer)
        await stage.take_down()
        for witness in stage.witnesses:
            witness._name = "the-host"
        await stage.bring_up()
        assert await check_health(stage.layer) is LayerHealth.UNAVAILABLE
        with pytest.raises(LayerFailed, match="counted already"):
            await stage.layer.put(BLOB)

    run(tmp_path, scenario)


def test_health_check_needs_valid_token(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        addresses = [ValidatorAddress(one.running.url, None) for one in stage.witnesses]
        quorum = QuorumLayer(
            stage.http, SystemClock(), addresses, CLUSTER, "wrong", threshold_percent=67, timeout_ms=5_000
        )
        assert await check_health(quorum) is LayerHealth.UNAVAILABLE
        url = stage.witnesses[0].running.url
        assert await check_health(EmergencyLayer(stage.http, SystemClock(), url, "wrong")) is LayerHealth.UNAVAILABLE
        await until_healthy(EmergencyLayer(stage.http, SystemClock(), url, "token"))

    run(tmp_path, scenario)


def test_damaged_blob_is_read_from_other_validator(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        receipt = await stage.layer.put(BLOB)
        await stage.wait_for_all_validators(receipt.commitment)
        for witness in stage.witnesses[:3]:
            witness.damage(receipt.commitment)
        assert await stage.layer.get(receipt.commitment) == BLOB
        assert (await scan_all(stage.layer, Cursor("")))[0] == [BLOB]

    run(tmp_path, scenario)


def test_reads_need_enough_validators(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        await stage.layer.put(BLOB)
        await asyncio.gather(*(witness.stop() for witness in stage.witnesses[:3]))
        with pytest.raises(LayerFailed, match="are needed"):
            await stage.layer.scan(Cursor(""), 10)
        with pytest.raises(LayerFailed) as failure:
            await stage.layer.get(commit_to(b"missing"))
        assert not isinstance(failure.value, BlobMissing)

    run(tmp_path, scenario)


def test_blob_of_single_validator_is_listed_later(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        await stage.wait_for_all_validators((await stage.layer.put(b"on all validators")).commitment)
        single = stage.witnesses[3]
        others = stage.witnesses[:3]
        _, cursor = await scan_all(stage.layer, Cursor(""))
        await asyncio.gather(*(witness.stop() for witness in others))
        with pytest.raises(LayerFailed):
            await stage.layer.put(BLOB)
        await asyncio.gather(single.stop(), *(witness.start() for witness in others))
        await stage.layer.put(b"the others go on")
        found, cursor = await scan_all(stage.layer, cursor)
        assert found == [b"the others go on"]
        await single.start()
        found, cursor = await scan_all(stage.layer, cursor)
        assert found == [BLOB]
        assert (await scan_all(stage.layer, cursor))[0] == []

    run(tmp_path, scenario)


def test_heights_increase_across_coordinators(tmp_path: Path) -> None:
    async def scenario(stage: QuorumStage) -> None:
        heights = []
        for number in range(4):
            # Each time another validator is down, so no two puts are signed by the same three.
            await stage.witnesses[number].stop()
            heights.append((await stage.new_layer().put(b"blob %d" % number)).height)
            await stage.witnesses[number].start()
        assert heights == sorted(set(heights))

    run(tmp_path, scenario)


def test_hanging_validator_delays_nothing(tmp_path: Path) -> None:
    async def hang(*_: object) -> None:
        await asyncio.sleep(DEADLINE_S)

    async def scenario(stage: QuorumStage) -> None:
        receipt = await stage.layer.put(BLOB)
        validator = stage.layer._validators[0]
        for verb in ("put", "get", "list", "health"):
            setattr(validator, verb, hang)
        began_s = time.monotonic()
        await stage.layer.put(b"another")
        assert await stage.layer.get(receipt.commitment) == BLOB
        assert (await scan_all(stage.layer, Cursor("")))[0] == [BLOB, b"another"]
        await until_healthy(stage.layer)
        assert time.monotonic() - began_s < DEADLINE_S

    run(tmp_path, scenario)
