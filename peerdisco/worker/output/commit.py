"""The final task of a job with an `output`, which combines all part files into one table.

Its result, which is also the job's result, is a (name, number of records) pair for each part.
"""

import io
from collections.abc import Generator, Sequence
from functools import partial
from operator import attrgetter
from typing import Any, BinaryIO

from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.record_stream import Batch, RecordWriter
from peerdisco.dataflow.segments import Segment
from peerdisco.spec.table_changes import FOLDERS_MAX, TOO_MANY_FOLDERS, Write, kind_of
from peerdisco.spec.writing.written_output import MANIFEST, PARQUET, PATHS, part_names
from peerdisco.worker.messages import LocalInput
from peerdisco.worker.output.folder import Folder
from peerdisco.worker.output.parts import Parts, PartsManifest, check_same_columns
from peerdisco.worker.tasks import Task
from peerdisco_common.codec import decode, encode

_NOTHING = PartsManifest((), ())


class CommitTask(Task):
    """The only task of the `COMMIT` stage, which makes a job's part files visible as a table."""

    def steps(self) -> Generator[None, None, list[Segment]]:
        assert self.parts is not None
        try:
            return (yield from self._commit(self.parts))
        except BaseException:
            self.parts.abandon()
            raise

    def _commit(self, own: Parts) -> Generator[None, None, list[Segment]]:
        all_manifests = [
            self._manifest(local) for label, local in self.arrived if label == MANIFEST
        ]
        manifests = [manifest for manifest in all_manifests if manifest.parts]
        check_same_columns(manifests, own.form, own.columns)
        parts = [part for manifest in manifests for part in manifest.parts]
        shape, narrow = self._common_shape(manifests) if own.form == PARQUET else (None, set())
        outputs: list[Segment] = []
        own.follow_ledger()
        first = (
            manifests
            or [manifest for manifest in all_manifests if manifest.shape]
            or all_manifests
            or [_NOTHING]
        )[0]
        if own.write is not None:
            own.enter("", first.note)
        if not parts:
            parts = _empty_part(own, all_manifests)
            outputs = own.blobs(parts, MANIFEST + 1)
        names = part_names(self._assignment.job, own.form, len(parts))
        if own.write is not None:
            names = _paths(own.write, own.form, manifests or [first])
            if own.folder is None:
                outputs.append(own.save("paths", PATHS, names))
        if own.folder is not None:
            own.folder.guard = self._spec.output_guard if self._spec else ""
            prepared = partial(_prepare_part, own, own.folder, shape, narrow)
            staged = dict(zip(names, (path for path, _ in parts), strict=True))
            yield from own.folder.commit(staged, prepared, self._assignment.attempt, self._warn)
        elif given := [local for label, local in self.arrived if label != MANIFEST]:
            for local, (_, count) in zip(given, parts, strict=True):
                name = own.rewritten(partial(self._opened, local), shape)
                outputs += own.blobs([(name, count)], MANIFEST + 1)
                yield
        elif narrow:  # two shapes have one label, by a chance of one in a billion
            raise BadRecord("tasks have written columns of different types: yield the same types")
        outputs.sort(key=attrgetter("label"))
        return [self._listing(names, [count for _, count in parts]), *outputs]

    def _common_shape(self, manifests: Sequence[PartsManifest]) -> tuple[Any, set[str]]:
        """Find a schema that fits all of the job's output files.

        Returns that schema, and the files that must be rewritten to match it. The schema is None if
        all files already agree.
        """
        from peerdisco.dataflow.writing.parquet import common_shape, decode_shape, encode_shape

        first = {manifest.shape: manifest for manifest in reversed(manifests)}
        shapes = list(dict.fromkeys(manifest.shape for manifest in manifests))
        if len(shapes) < 2:
            return None, set()
        shape = decode_shape(shapes[0])
        for other in shapes[1:]:
            try:
                shape = common_shape([shape, decode_shape(other)])
            except BadRecord as error:
                task, earliest = (
                    first[manifest].parts[0][0].split("-")[0] for manifest in (other, shapes[0])
                )
                raise BadRecord(
                    f"task {task} has written different types than the tasks before it, from task "
                    f"{earliest} on: {error}. Convert the values to one type before you yield them"
                ) from error
        data = encode_shape(shape)
        self._warn(
            "tasks have written columns of different types, such as integers and floats or nothing "
            "but nulls, so one task has rewritten their parts: yield Columns with the same types "
            "to avoid this work"
        )
        return shape, {
            path for manifest in manifests if manifest.shape != data for path, _ in manifest.parts
        }

    def _manifest(self, local: LocalInput) -> PartsManifest:
        with self._opened(local) as file:
            return decode(file.read(), PartsManifest)

    def _opened(self, local: LocalInput) -> BinaryIO:
        return self._files.open_read(local.path) if local.path else io.BytesIO(local.data)

    def _listing(self, names: list[str], counts: list[int]) -> Segment:
        path = f"{self._request.output_directory}/parts"
        with self._files.open_write(path) as file:
            writer = RecordWriter(file)
            writer.write(Batch(names, counts, None))
            writer.close()
        self.records_out = len(names)
        return Segment(MANIFEST, path, writer.size, len(names))


def _paths(write: Write, form: str, manifests: Sequence[PartsManifest]) -> list[str]:
    """Return the final paths of the files that a write adds to a table.

    If the write has produced no files, the result is the path of one empty file.
    """
    first = manifests[0]
    if any(manifest.note != first.note for manifest in manifests):
        raise BadRecord("the job being resumed has written other columns: run it without resume")
    folders = [
        folder
        for manifest in manifests
        for folder in manifest.folders or [""] * len(manifest.parts)
    ]
    if len(set(folders)) > FOLDERS_MAX:
        raise BadRecord(TOO_MANY_FOLDERS)
    kind = kind_of(first.note or encode([form, first.columns, first.shape]))
    return write.paths(form, kind, folders or [""], has_rows=bool(first.parts))


def _empty_part(own: Parts, manifests: Sequence[PartsManifest]) -> list[tuple[str, int]]:
    """Write an output file without records, so that readers still find the columns."""
    if data := next((manifest.shape for manifest in manifests if manifest.shape), b""):
        from peerdisco.dataflow.writing.parquet import decode_shape

        own.writer.add_table(decode_shape(data))
    else:
        own.writer.add_records([], own.columns)
    return own.completed()


def _prepare_part(own: Parts, folder: Folder, shape: Any, narrow: set[str], path: str) -> str:
    return own.rewritten(partial(folder.reading, path), shape) if path in narrow else path
