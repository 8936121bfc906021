"""The task that processes a batch of items concurrently, under call limits (see `calls/`)."""

import _thread
import pickle
from collections.abc import Generator, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from peerdisco.items.blocks import Entry
from peerdisco.program.class_ids import known_class
from peerdisco.spec.reports.error_groups import FAILED_COMMAND
from peerdisco.spec.reports.timing import Phase
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.calls.call import Call, Callee
from peerdisco.worker.calls.caller import Caller
from peerdisco.worker.calls.retries import RetryPolicy
from peerdisco.worker.failure import add_note
from peerdisco.worker.inputs.ranged_file import InputError
from peerdisco.worker.items.results import ResultWriter
from peerdisco.worker.items.taking import KeptResult
from peerdisco.worker.items.task import RESULTS_BYTES_MAX, ItemsTask, Raised
from peerdisco.worker.loading import BadFunctions

_loading = _thread.allocate_lock()
"""The event loop loads an item again for a retry, while the task's thread loads the next ones."""


class CallsTask(ItemsTask):
    """A task that calls a map's function for a batch of items, within the job's call limits.

    Every item that starts during the task's time slice is finished.
    """

    def _prepare(self) -> Any:
        return self._loader.prepare(builds=False)

    def _work(self, entries: Iterator[Any], results: ResultWriter) -> Generator[None]:
        assert self._job_functions.spec is not None
        limits = self._job_functions.spec.calls[0]
        began = self._clock.now()
        callee = Callee(
            self._function,
            RUNNING.call_host(),
            remembers=bool(limits.remember),
            pickles=True,
            timeout_s=self._assignment.timeout_s,
            takes_batches=bool(limits.batch_size),
        )
        policy = RetryPolicy(self._retries, self._options.retry_on)
        caller = Caller(callee, limits, policy, slice_s=self._batch.slice_s)
        for call in caller.results(map(self._call_of, entries)):
            if call is None:
                yield
                continue
            is_full = self._add_call(call, results)
            if results.counts:
                results.counted.append(tuple(results.counts.values()))
            if is_full:
                with Phase.STORING:
                    results.flush()
            if results.size >= RESULTS_BYTES_MAX:
                caller.cut()
            self._done, self.records_out = results.count, results.count - results.failures
        self.work_s = self._clock.now() - began

    def _call_of(self, entry: Entry | KeptResult) -> Call:
        if isinstance(entry, tuple):
            return Call(partial(tuple, entry))
        if isinstance(entry, bytearray):
            return Call(partial(pickle.loads, entry))
        if isinstance(entry, KeptResult):
            return Call(tuple, entry, is_done=True)
        try:
            function, arguments = self._load_call(entry)
        except InputError, BadFunctions:
            raise
        except Exception as error:
            add_note(error, "The item cannot be unpickled on the node.")
            return Call(tuple, is_done=True, error=error)
        call = Call(partial(tuple, arguments), size=len(entry))
        if function is self._function:
            call.renewed = lambda: self._load_call(entry)[1]
        else:
            call.function = function
            call.batch_size_max = 1
        return call

    def _load_call(self, entry: bytes) -> tuple[Any, tuple[Any, ...]]:
        objects = self._job_functions.objects
        with _loading:
            changes = objects.changes
            try:
                function, arguments, _ = self._loader.call_in(entry)
            finally:
                self._loader.restore()
                self._loader.saved.clear()  # calls are under way, so nothing can be undone
            if objects.changes != changes:
                raise BadFunctions(
                    "the items hold functions or classes that need different values of one global, "
                    "but calls with limits share their process at the same time: pass these values "
                    "as arguments"
                )
        return function, arguments

    def _add_call(self, call: Call, results: ResultWriter) -> bool:
        self._arguments = call.arguments() if call.error is not None or call.is_failure else ()
        if call.error is not None:
            return self._add_outcome(Raised(call.error), results)
        if call.pickled is None:
            return self._add_outcome(self._call(call.context), results)
        if any(known_class(class_id) is None for class_id in call.pickled.classes):
            # An earlier job has pickled the value. If it cannot be given this job's classes, the
            # client gets it as it is, and reports any error.
            with suppress(Exception):
                return results.add(call.pickled.loaded())
        is_full = results.add_pickled(call.pickled.data, call.pickled.classes)
        if call.is_failure:
            results.mark_failed()
            self._note_error(self._batch.first + results.count - 1, FAILED_COMMAND)
        return is_full
