"""The joblib backend `peerdisco`, which is built on `peerdisco.Executor`.

Importing this module registers the backend.

    import peerdisco.joblib

    with joblib.parallel_config(backend="peerdisco"):
        search.fit(X, y)

joblib does not look for plugins, so that import is needed. No other module imports joblib.
"""

import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from joblib._parallel_backends import FallbackToBackend, ThreadingBackend
from joblib.parallel import (
    AutoBatchingMixin,
    ParallelBackendBase,
    default_parallel_config,
    register_parallel_backend,
)

import peerdisco  # the package imports lazily, so tasks do not load the client
from peerdisco.program.decimals import describe_context
from peerdisco.worker.process.main_shim import is_in_task

NAME = "peerdisco"
LOCAL_SETTINGS = frozenset({*default_parallel_config, "context", "idle_worker_timeout"})
"""Settings that joblib passes to every backend, but that concern only its local workers."""
NOT_COMPARABLE = frozenset({"initializer", "initargs", "required_files"})
"""Settings that rule out reusing an executor: equal values may have a different effect later."""

_spare: deque[tuple[peerdisco.Executor, dict[str, Any]]] = deque(maxlen=1)
"""The most recently used executor and its arguments, kept so that the next loop can reuse it."""


class PeerdiscoBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]  # untyped
    """Runs the batches of `joblib.Parallel` on a cluster.

    Its keyword arguments, and further ones of `Parallel`, are those of `peerdisco.Executor`.
    """

    default_n_jobs = -1
    supports_retrieve_callback = True
    supports_inner_max_num_threads = True
    MAX_IDEAL_BATCH_DURATION = 5.0

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.parallel: Any = None
        self._workers: peerdisco.Executor | None = None
        self._arguments: dict[str, Any] = {}
        self._work_s = 0.0
        """How long the calls of the latest batch took."""

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Return the number of parallel calls that joblib's `n_jobs` argument stands for.

        Negative values count down from the number of calls that the cluster fits.
        """
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if is_in_task():
            return int(ThreadingBackend().effective_n_jobs(n_jobs))
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        return max(
            2, self._resolve_negative(n_jobs or -1)
        )  # with 1, joblib would run the calls itself

    def configure(self, n_jobs: int = 1, parallel: Any = None, **given: Any) -> int:
        """Set up an executor for a `Parallel`, and return how many calls may run at a time."""
        if n_jobs == 1 or is_in_task():  # an inner loop is not worth a job
            raise FallbackToBackend(ThreadingBackend(nesting_level=self.nesting_level))
        if self.parallel is not parallel:
            # `parallel_config` shares one backend among `Parallel`s, and an abort names none.
            raise FallbackToBackend(self._copy_for(parallel, given))
        effective = self.effective_n_jobs(n_jobs)
        if n_jobs == -1:
            limit = None
        elif n_jobs > 0:
            limit = n_jobs
        else:
            limit = max(1, self._resolve_negative(n_jobs))
        peer = peerdisco.connect(self.backend_kwargs.get("peer"))
        self._arguments = {"max_workers": limit, **self._settings(), "peer": peer}
        self._workers = _get_executor(self._arguments)
        return effective

    def submit(self, func: Callable[[], Any], callback: Any = None) -> Future[Any]:
        try:
            if self._workers is None:
                raise RuntimeError("the calls of this Parallel were aborted")  # noqa: TRY301
            future = self._workers.submit(_call, func)
        except Exception as error:  # raised in a callback, it would be lost and `Parallel` hang
            future = Future()
            future.set_exception(error)
        # `Parallel` raises only its first error, which for a scheduled run stands for all of them.
        future.add_done_callback(lambda done: done.cancelled() or done.exception())
        if callback is not None:
            future.add_done_callback(callback)
        return future

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        results, self._work_s = out.result()
        return results

    def batch_completed(self, batch_size: int, duration: float) -> None:
        """Report a finished batch to joblib, which uses its duration to size later batches.

        The working time is reported, because the round trip alone may exceed joblib's ideal
        duration.

        A very long round trip does count, which keeps batches of quick calls with large values
        small.
        """
        is_long = duration > self.MAX_IDEAL_BATCH_DURATION
        super().batch_completed(batch_size, duration if is_long else self._work_s)

    def terminate(self) -> None:
        workers = self._workers
        self._workers = None
        if workers is not None and self._arguments.keys().isdisjoint(NOT_COMPARABLE):
            _spare.append((workers, {**self._arguments, "decimal": describe_context()}))
        self.reset_batch_stats()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        workers = self._workers
        self._workers = None
        if workers is not None:
            workers.kill_workers()
        if ensure_ready:
            self._workers = peerdisco.Executor(**self._arguments)

    def _copy_for(self, parallel: Any, given: dict[str, Any]) -> PeerdiscoBackend:
        own = {name: value for name, value in given.items() if name not in LOCAL_SETTINGS}
        copy = type(self)(
            nesting_level=self.nesting_level,
            inner_max_num_threads=self.inner_max_num_threads,
            **{**self.backend_kwargs, **own},
        )
        copy.parallel = parallel
        return copy

    def _settings(self) -> dict[str, Any]:
        """Return the executor's keyword arguments, with joblib's thread limit passed as `cpus`."""
        settings = dict(self.backend_kwargs)
        threads = self.inner_max_num_threads
        if threads is not None and settings.setdefault("cpus", threads) != threads:
            raise ValueError("cpus and inner_max_num_threads both set the threads: pass only one")
        return settings

    def _resolve_negative(self, n_jobs: int) -> int:
        slots = peerdisco.connect(self.backend_kwargs.get("peer")).status().slots
        cpus = self._settings().get("cpus")
        if isinstance(cpus, int) and cpus > 0:  # the executor refuses other values
            slots //= cpus
        return slots + 1 + n_jobs


def _get_executor(arguments: dict[str, Any]) -> peerdisco.Executor:
    """Return an executor with these arguments, reusing the spare executor if it matches.

    A spare executor that does not match is discarded.
    """
    with suppress(IndexError):
        spare, spare_arguments = _spare.pop()
        wanted = {**arguments, "decimal": describe_context()}
        if arguments.keys().isdisjoint(NOT_COMPARABLE) and wanted == spare_arguments:
            return spare
    return peerdisco.Executor(**arguments)


def _call(batch: Callable[[], Any]) -> tuple[Any, float]:
    """Run a batch of calls, and return the results and the duration in seconds.

    Unpickling this function imports this module, which registers the backend on the worker.
    """
    began = time.perf_counter()
    return batch(), time.perf_counter() - began


register_parallel_backend(NAME, PeerdiscoBackend)
