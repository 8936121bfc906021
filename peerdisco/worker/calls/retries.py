"""The policy that decides whether a failed call is retried, and after what delay.

Pure: it does no I/O and reads no clock.
"""

from dataclasses import dataclass

from peerdisco.worker.calls.call import Call
from peerdisco.worker.calls.classification import Cause, Diagnosis
from peerdisco.worker.failure import add_note

THROTTLED_PAUSES_S = (0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0)
"""The minimum delay after each throttled response. The item fails when the delays run out."""
RETRY_AFTER_S_MAX = 3600.0
"""The longest `Retry-After` delay that is honoured. A longer delay makes the item fail."""


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """A job's settings for retrying failed calls.

    Attributes:
        retries: The maximum number of retries after transient errors.
        retry_on: Exception types that count as transient regardless of their HTTP status.
        pauses_s: The delay before each retry. The last delay repeats.
        skips_bad_records: Whether the job skips the items that fail.
    """

    retries: int = 0
    retry_on: tuple[type[Exception], ...] = ()
    pauses_s: tuple[float, ...] = (0.25, 1.0, 2.0, 4.0, 8.0)
    skips_bad_records: bool = False

    def override(self, error: BaseException, diagnosis: Diagnosis) -> Diagnosis:
        """Reclassify an error listed in `retry_on` as transient, unless it signals throttling."""
        if not isinstance(error, self.retry_on):
            return diagnosis
        cause = Cause.THROTTLED if diagnosis.cause is Cause.THROTTLED else Cause.TRANSIENT
        return diagnosis._replace(cause=cause, forbids_retry=False)

    def count_failure(self, call: Call, error: BaseException, diagnosis: Diagnosis) -> float | None:
        """Record a failure, and return the delay before the retry, or None to give up."""
        asked_s = diagnosis.retry_after_s
        if diagnosis.cause not in (Cause.THROTTLED, Cause.TRANSIENT) or diagnosis.forbids_retry:
            return None
        if asked_s > RETRY_AFTER_S_MAX:
            add_note(error, f"The call is not retried: the server asks to wait {asked_s:,.0f} s.")
            return None
        if diagnosis.cause is Cause.THROTTLED:
            call.refusals += 1
            if call.refusals <= len(THROTTLED_PAUSES_S):
                return max(asked_s, THROTTLED_PAUSES_S[call.refusals - 1])
            add_note(
                error,
                f"The call is not retried again: the server refused it {call.refusals} times.",
            )
            return None
        if call.retries >= self.retries:
            return None
        call.retries += 1
        return max(asked_s, self.pauses_s[min(call.retries, len(self.pauses_s)) - 1])
