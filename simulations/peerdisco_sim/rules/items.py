"""The correctness rules for one `map` or Executor job, as its clients see it.

Pure: it does no I/O and reads no clock.

    J12  a job has the items that it acknowledged, and no others; each has at most one result, and
         exactly one when the job is ready
    J13  what a client was shown never changes: the batches in their order, the cursor, the end
    J14  an item that was refused never runs, and none runs twice without a reason

`workloads/items.py` feeds them, and checks that each result is that of its item (J1).
"""

from collections.abc import Callable, Sequence

from peerdisco_common.rest.jobs import DoneBatch, DoneBatches, JobState


class ItemRules:
    """Checks what clients see of one `map` or Executor job.

    For each violation, `fail` is called with the rule and the details.

    Attributes:
        taken: How many items the job has acknowledged.
        batches: The batches that any client has been shown.
    """

    def __init__(self, job: str, fail: Callable[[str, str], None]) -> None:
        self._job = job
        self._report = fail
        self._offered = self.taken = 0
        self.batches: list[DoneBatch] = []
        self._done: dict[int, None] = {}
        self._end: JobState | None = None
        self._items_max = 0

    def offered(self, count: int) -> None:
        """Record that `count` more items are being sent.

        The job may add them before it responds.
        """
        self._offered = self.taken + count

    def acknowledged(self) -> None:
        """Record that the job has accepted the items that were being sent."""
        self.taken = self._offered

    def refused(self) -> None:
        """Record that the job has permanently refused the offered items."""
        self._offered = self.taken
        self._check_count(self._items_max)

    def shown(self, after: int, page: DoneBatches) -> None:
        """Check a page of finished batches that a client has received.

        `after` is the position from which the client requested the page.
        """
        self._check_count(page.items)
        if page.next != after + len(page.batches):
            self._fail("J13 cursor jumped", f"from {after} by {len(page.batches)} to {page.next}")
        for position, batch in enumerate(page.batches, after):
            if position == len(self.batches):
                self._add(batch, page.items)
            elif batch != self.batches[position]:
                self._fail("J13 batch changed", f"{self.batches[position]} became {batch}")
        if page.is_last:
            if page.next != len(self.batches):
                self._fail("J13 batches vanished", f"{page.next} of {len(self.batches)} are left")
            if self._end not in (None, page.state) or not page.state.is_final:
                self._fail("J13 end changed", f"{self._end} became {page.state}")
            self._end = page.state

    def ended(self, state: JobState, items: int, done: int) -> None:
        """Check a job's final status, after a client has read all batches and sent all items."""
        if state is not self._end:
            self._fail("J13 end changed", f"its status is {state}, its batches said {self._end}")
        if items != self.taken or done != len(self._done):
            detail = f"{done} of {items} done, for {len(self._done)} of {self.taken}"
            self._fail("J12 wrong count", detail)
        missing = [number for number in range(self.taken) if number not in self._done]
        if missing and state is JobState.READY:
            self._fail("J12 no result", f"{len(missing)} items, such as {missing[0]}")

    def ran(self, runs: Sequence[int], *, may_repeat: bool) -> None:
        """Check that no refused item has run, and that no item has run twice.

        Repeated runs are allowed if `may_repeat` is set. See rule J14.
        """
        for number, times in enumerate(runs):
            if times and number >= self.taken:
                self._fail("J14 refused item ran", f"item {number}")
            elif times > 1 and not may_repeat:
                self._fail("J14 item ran twice", f"item {number} ran {times} times")

    def _check_count(self, items: int) -> None:
        self._items_max = max(self._items_max, items)
        if items > self._offered:
            self._fail("J12 items from nowhere", f"it has {items}, and was given {self._offered}")

    def _add(self, batch: DoneBatch, items: int) -> None:
        if self._end is not None:
            self._fail("J13 end changed", f"{batch} came after it")
        if batch.count < 1 or not 0 <= batch.first <= items - batch.count:
            self._fail("J12 items from nowhere", f"{batch} of {items}")
        numbers = range(batch.first, batch.first + batch.count)
        if twice := [number for number in numbers if number in self._done]:
            self._fail("J12 two results", f"item {twice[0]}, again in {batch}")
        self.batches.append(batch)
        self._done.update(dict.fromkeys(numbers))

    def _fail(self, rule: str, detail: str) -> None:
        self._report(rule, f"{self._job}: {detail}")
