"""The settings for checking availability layers and for reconciling: the storage API's variables, and Weft's additions.

RECONCILE_BATCH_SIZE           pending blobs copied to the primary before the list is read again
RECONCILE_RETRY_DELAY_MS       pause before a failed blob is tried again; doubled each time
RECONCILE_MAX_RETRIES          after this many retries a blob is stuck, and is tried again only on request
RECONCILE_PARALLEL             true: copy several blobs of a batch concurrently
WEFT_DA_CHECK_INTERVAL_MS      how often each layer is checked
WEFT_DA_FAILURE_THRESHOLD      failed checks in a row after which the primary counts as down
WEFT_DA_RECOVERY_THRESHOLD     successful checks in a row after which it counts as recovered
WEFT_DA_AUTO_RECONCILE         false: only POST /fallback/reconcile reconciles
WEFT_ACK                       available (the default), or committed: answers wait only for the journal
"""

from collections.abc import Mapping
from typing import Final

from weft.config.reading import text_of
from weft.config.values import choice_of, count_of, is_set
from weft.model.availability import Acknowledgement, AvailabilityPolicy, ReconcilePolicy, Thresholds

INTERVAL_MS_MAX: Final = 3_600_000
BATCH_SIZE_MAX: Final = 1_000
"""The list entries of one batch are all in memory, though not the blobs themselves."""
THRESHOLD_MAX: Final = 1_000


def read_availability_policy(env: Mapping[str, str]) -> AvailabilityPolicy:
    """Read the policy. All variables are checked, even if no layer is configured."""
    default = AvailabilityPolicy()
    reconcile, thresholds = default.reconcile, default.thresholds
    return AvailabilityPolicy(
        interval_ms=count_of(env, "WEFT_DA_CHECK_INTERVAL_MS", default.interval_ms, highest=INTERVAL_MS_MAX),
        thresholds=Thresholds(
            failures=count_of(env, "WEFT_DA_FAILURE_THRESHOLD", thresholds.failures, highest=THRESHOLD_MAX),
            successes=count_of(env, "WEFT_DA_RECOVERY_THRESHOLD", thresholds.successes, highest=THRESHOLD_MAX),
        ),
        reconcile=ReconcilePolicy(
            batch_size=count_of(env, "RECONCILE_BATCH_SIZE", reconcile.batch_size, highest=BATCH_SIZE_MAX),
            retry_delay_ms=count_of(env, "RECONCILE_RETRY_DELAY_MS", reconcile.retry_delay_ms, highest=INTERVAL_MS_MAX),
            max_retries=count_of(env, "RECONCILE_MAX_RETRIES", reconcile.max_retries, lowest=0),
            parallel=is_set(env, "RECONCILE_PARALLEL"),
            auto=is_set(env, "WEFT_DA_AUTO_RECONCILE") if text_of(env, "WEFT_DA_AUTO_RECONCILE") else True,
        ),
        acknowledgement=Acknowledgement(
            choice_of(env, "WEFT_ACK", (Acknowledgement.AVAILABLE, Acknowledgement.COMMITTED))
        ),
    )
