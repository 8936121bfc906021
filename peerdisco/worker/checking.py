"""`CheckTask`: performs checks in a worker process before a node reuses stored outputs.

It calls none of the job's functions. Files are opened here since one that hangs must not block the
node, and fsspec is loaded only in workers. See also `runner/restore_or_run.py`.
"""

from collections.abc import Generator
from contextlib import suppress

from peerdisco.dataflow.segments import Segment
from peerdisco.worker.inputs.opening import open_input
from peerdisco.worker.inputs.remote_inputs import RemoteInputs
from peerdisco.worker.output.folder import Folder
from peerdisco.worker.tasks import Task


class CheckTask(Task):
    """Checks input versions, or reuses or discards output files, without running the job's code."""

    def steps(self) -> Generator[None, None, list[Segment]]:
        assert self._request.check is not None
        if self._request.check.aborts:
            Folder(self._options.output, self._assignment.job).abort_uploads()
        for job in self._request.check.discards:
            Folder(self._options.output, job).discard()
        if self._request.check.manifest and self.parts is not None:
            return self.parts.take_over(self._request.check.manifest)
        remote = RemoteInputs(self._files, "", self._options.schemes, self.versions)
        for local in self._request.inputs:
            with suppress(Exception):  # the task will run, and explain it
                if local.path:
                    with open_input(self._files, local) as file:
                        self.versions.note_file(local.url, file)
                else:
                    remote.look_up(local.url)
            yield
        return []
