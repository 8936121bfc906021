"""Opens one input of a task, checks that it does not change, and reads its decompressed text."""

import io
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, nullcontext
from itertools import chain
from typing import Any, BinaryIO

from peerdisco.dataflow.files import Files
from peerdisco.dataflow.texts.compression import is_damage, wants_compressed
from peerdisco.dataflow.texts.streams import READ_BYTES, measure_size
from peerdisco.messages import Slice
from peerdisco.spec.input_versions import (
    CHANGED,
    FileChanged,
    InputVersions,
    checksum,
    unchanged,
    version_of_text,
)
from peerdisco.spec.inputs.splits import is_text_range
from peerdisco.worker.inputs.ranged_file import (
    InputError,
    check_whole,
    failures_naming,
)
from peerdisco.worker.inputs.remote_inputs import RemoteInputs
from peerdisco.worker.inputs.versioned_file import reading_named_version
from peerdisco.worker.messages import InputKind, LocalInput
from peerdisco_common.range_file import reading_at
from peerdisco_common.urls import FILE, FILE_VERSION

DAMAGE_BYTES = 4 * READ_BYTES
"""Added to the reported size of a damaged text, so that its reader reaches the damage."""


def open_input(files: Files, local: LocalInput, remote: RemoteInputs | None = None) -> BinaryIO:
    """Open an input as a binary file, using `remote` for URLs. Raises InputError."""
    if local.kind is InputKind.TEXT:
        return io.BytesIO(local.text.encode())
    if local.data:
        return io.BytesIO(local.data)
    if not local.path:
        if remote is None:
            raise InputError(f"cannot read {local.url}: unsupported URL scheme for an input")
        with failures_naming(local.url):
            return remote.open(local.url, local.split.validator if local.split else "")
    failures: list[OSError] = []
    for path in (local.path, *local.replicas):
        try:
            file = files.open_read(path)
            return _read_slice(file, local.slice) if local.slice else file
        except OSError as error:
            failures.append(error)
    first = failures[0]
    raise InputError(f"cannot open {input_name(local)}: {first.strerror or first}") from first


def _read_slice(blob: BinaryIO, place: Slice) -> BinaryIO:
    """Return one small file of a combined blob, and close the blob. Raises OSError."""
    with blob:
        blob.seek(place.offset)
        contents = blob.read(place.size)
    if len(contents) < place.size:
        raise OSError(f"this node's copy of {place.url} is truncated")
    return io.BytesIO(contents)


@contextmanager
def one_version(
    local: LocalInput, file: BinaryIO, versions: InputVersions, may_grow: bool
) -> Iterator[BinaryIO]:
    """Yield the file to read, and raise InputError if it changes before or during the block."""
    try:
        if is_local := local.url.startswith(FILE):
            versions.note_file(local.url, file)
        watched_file = (
            reading_named_version(local.url, file, input_name(local), versions.bypassed.add)
            if FILE_VERSION in local.url
            else unchanged(file, input_name(local), may_grow=may_grow)
        )
        with watched_file if is_local else nullcontext(file) as checked:
            if local.split and is_text_range(local.split):
                # `RemoteInputs` checks the validator of any other file.
                if is_local and version_of_text(file.fileno()) != local.split.validator:
                    raise InputError(f"cannot read {input_name(local)}: {CHANGED}")
            elif local.split and local.split.checksum:
                actual = checksum(reading_at(checked), file_size(checked), local.split.validator)
                if actual != local.split.checksum:
                    raise InputError(f"cannot read {input_name(local)}: {CHANGED}")
                checked.seek(0)
            yield checked
        check_whole(file)
        if is_local:
            versions.note_file(local.url, file)
    except FileChanged as error:
        raise InputError(str(error)) from None


def input_size(local: LocalInput, file: BinaryIO) -> int:
    """Return the stored size of an input in bytes, or 0 if it is unknown."""
    if local.size or not (local.path or local.text or local.data):
        return local.size
    try:
        return file_size(file)
    except OSError:
        return 0


def file_size(file: BinaryIO) -> int:
    """Return the size of a seekable file, and rewind it to its start."""
    size = file.seek(0, io.SEEK_END)
    file.seek(0)
    return size


def input_name(local: LocalInput) -> str:
    """Return the name under which errors and readers know an input."""
    return local.origin or local.url


def measure_text(text: BinaryIO) -> int:
    """Return the size of a text stream.

    For corrupt data, return a size that includes the damage.
    """
    try:
        return measure_size(text)
    except Exception as error:
        if not is_damage(error):
            raise
        return text.tell() + DAMAGE_BYTES


def read_decompressed(
    read_text: Callable[[], Iterator[Any]], read_file: Callable[[], Iterator[Any]], file: BinaryIO
) -> Iterator[Any]:
    """Run a reader on the decompressed content of a file, and return its entries.

    The first release passed the file unchanged. A reader that fails because it decompresses by
    itself is therefore retried with the original file.
    """
    try:
        entries = read_text()
        first = next(entries)
    except StopIteration as end:
        return _returning(end.value)
    except Exception as error:
        if not wants_compressed(error):
            raise
        file.seek(0)
        return read_file()
    return chain([first], entries)


def _returning(value: Any) -> Generator[Any, None, Any]:
    """Create an empty generator whose return value is `value`.

    `tables_of` may need a reader's return value.
    """
    yield from ()
    return value
