"""Runs a worker process to remove the files that jobs have left in an output folder.

The daemon cannot do this itself. Only the job pack contains the folder's credentials, and the
library for the URL's scheme may be installed only in the job's environment. The worker takes no
slot, because a purge must not wait for the tasks of other jobs.
"""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack
from itertools import count

from peerdisco.machine import Disk, Environments, Process, Processes
from peerdisco.messages import JobSpec
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.job_variables import ProcessVariables
from peerdisco.node.runner.paths import SPOOL
from peerdisco.node.runner.spool import Spool
from peerdisco.spec.messages.task_messages import Assignment, Failed
from peerdisco.spec.writing.written_output import COMMIT
from peerdisco.worker.messages import Check, Completed, RunTask, decode_response, encode
from peerdisco_dht import Blobs

CONCURRENT_WORKERS_MAX = 2
DISCARD_S_MAX = 900.0
"""The timeout of a removal, including the time spent queueing and rebuilding an environment."""


class Discarder:
    """Runs worker processes that remove jobs' temporary files and uploads from output folders."""

    def __init__(
        self, disk: Disk, processes: Processes, blobs: Blobs, config: ExecutionConfig
    ) -> None:
        self._disk = disk
        self._processes = processes
        self._blobs = blobs
        self._config = config
        self._permits = asyncio.Semaphore(CONCURRENT_WORKERS_MAX)
        self._numbers = count()

    async def discard(
        self,
        spec: JobSpec,
        pack: bytes,
        jobs: Sequence[str],
        environments: Environments,
        variables: ProcessVariables,
    ) -> None:
        """Remove the temporary files and uploads that `jobs` have left in an output folder.

        `spec` describes the job that writes to that folder. If `jobs` is empty, only that job's own
        uploads are aborted. Raises OSError, BadMessage and NoEnvironment.
        """
        name = f"%discard-{next(self._numbers)}"  # no job has such a directory
        directory = f"{SPOOL}/{name}"
        config = self._config
        async with asyncio.timeout(DISCARD_S_MAX), self._permits, AsyncExitStack() as stack:
            stack.push_async_callback(self._disk.remove_tree, directory)
            path = await Spool(self._disk, directory, config.spool_bytes_max).save("pack", pack)
            processes = self._processes
            if spec.environment is not None:
                preparing = environments.prepare(spec.environment, self._blobs.get, lambda _: None)
                processes = (await stack.enter_async_context(preparing)).processes
            stack.callback(processes.forget, name)
            process = await processes.start_worker(name, path, variables.own, variables.inherited)
            stack.push_async_callback(self._end, process)
            task = Assignment(
                job=spec.name,
                pack=name,
                stage=len(spec.stages) - 1,
                stage_name=COMMIT,
                task=0,
                attempt=0,
                label=0,
                inputs=(),
                partitions=0,
                final=True,
            )
            request = RunTask(
                assignment=task,
                pack_path=path,
                inputs=(),
                output_directory=directory,
                memory_bytes_max=config.memory_bytes_max,
                work_directory=f"{directory}/work",
                check=Check(discards=tuple(jobs), aborts=not jobs),
            )
            await process.send(encode(request), _NullSink())
            while (frame := await process.receive()) is not None:
                response = decode_response(frame)
                if isinstance(response, Completed):
                    if isinstance(response.outcome, Failed):
                        raise OSError(variables.mask.apply(response.outcome.error.message))
                    return
            raise OSError("the worker process has ended")

    async def _end(self, process: Process) -> None:
        process.kill()
        async with asyncio.timeout(self._config.end_timeout_s):
            await process.wait()


class _NullSink:
    def write(self, data: bytes) -> None:
        """Discard output that a worker process prints while it imports a job's modules."""
