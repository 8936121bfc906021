"""`RetryPolicy`: whether a failed call is repeated, and after what pause. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from peerdisco.worker.calls.call import Call
from peerdisco.worker.calls.classification import Cause, Diagnosis
from peerdisco.worker.failure import add_note

REFUSAL_PAUSES_S = (0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0)
"""The least pause after each refusal of an item; with one more it fails."""
RETRY_AFTER_S_MAX = 3600.0
"""If a server asks for a longer pause, the item fails."""


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """What a job's options say about failed calls.

    Attributes:
        retries: How often a call is repeated after a transient error.
        retry_on: Exceptions that are transient whatever their status.
        pauses_s: The pause before each retry; the last one repeats.
        skips_bad_records: Whether the job leaves out the items that fail.
    """

    retries: int = 0
    retry_on: tuple[type[Exception], ...] = ()
    pauses_s: tuple[float, ...] = (0.25, 1.0, 2.0, 4.0, 8.0)
    skips_bad_records: bool = False

    def override(self, error: BaseException, diagnosis: Diagnosis) -> Diagnosis:
        """Apply `retry_on`. A throttled call is retried anyway, and still slows the job."""
        if not isinstance(error, self.retry_on):
            return diagnosis
        cause = Cause.THROTTLED if diagnosis.cause is Cause.THROTTLED else Cause.TRANSIENT
        return diagnosis._replace(cause=cause, forbids_retry=False)

    def count_failure(self, call: Call, error: BaseException, diagnosis: Diagnosis) -> float | None:
        """Return the pause before the item's next try, or None if it gets none."""
        asked_s = diagnosis.retry_after_s
        if diagnosis.cause not in (Cause.THROTTLED, Cause.TRANSIENT) or diagnosis.forbids_retry:
            return None
        if asked_s > RETRY_AFTER_S_MAX:
            add_note(error, f"The call is given up: the server asks to wait {asked_s:,.0f} s.")
            return None
        if diagnosis.cause is Cause.THROTTLED:
            call.refusals += 1
            if call.refusals <= len(REFUSAL_PAUSES_S):
                return max(asked_s, REFUSAL_PAUSES_S[call.refusals - 1])
            add_note(error, f"The call is given up: the server refused it {call.refusals} times.")
            return None
        if call.retries >= self.retries:
            return None
        call.retries += 1
        return max(asked_s, self.pauses_s[min(call.retries, len(self.pauses_s)) - 1])
