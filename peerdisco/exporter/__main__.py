"""`python -m peerdisco.exporter SOCKET MEMORY_BYTES`, started by the node for one export."""

import os
import resource
import socket
import sys
import traceback
from contextlib import suppress

import msgspec

from peerdisco.dataflow import errors
from peerdisco.errors import BadQuery
from peerdisco.exporter.downloads import download
from peerdisco.exporter.link import Link, Sources
from peerdisco.exporter.previews import preview
from peerdisco.spec.messages.export_messages import Export, ExportPiece, Refusal
from peerdisco.worker.process.children import die_with_parent
from peerdisco_common.codec import decode
from peerdisco_common.rest.file_names import printable_name

MESSAGE_CHARACTERS_MAX = 1000
EXPECTED = (
    BadQuery,
    errors.BadRecord,
    errors.BadRow,
    errors.CorruptRecords,
    errors.NoText,
    errors.UnreadableKind,
    errors.UnsafeRecord,
)


def main(descriptor: int, memory_bytes_max: int) -> None:
    """Receive one export request on the socket `descriptor`, and send back the result."""
    die_with_parent()
    with suppress(ValueError, OSError):  # the node's own limit may be lower
        resource.setrlimit(resource.RLIMIT_DATA, (memory_bytes_max, memory_bytes_max))
    sys.set_int_max_str_digits(0)  # the node limits the time instead
    link = Link(socket.socket(fileno=descriptor))
    export = decode(link.receive(), Export)
    sources = Sources(link, export.sources)
    try:
        if export.is_preview:
            link.send(ExportPiece(msgspec.json.encode(preview(export, sources)), is_last=True))
        elif export.uploaded:
            from peerdisco.exporter.uploads import check_uploads  # It needs pyarrow.

            check_uploads(export, sources)
            link.send(ExportPiece(b"", is_last=True))
        else:
            download(export, sources, link)
    except Exception as error:
        link.send(_refusal(error, memory_bytes_max))


def _refusal(error: Exception, memory_bytes_max: int) -> Refusal:
    """Convert an error into a message for the user, with a traceback if it was unexpected."""
    message = str(error)
    trace = ""
    if any(isinstance(cause, MemoryError) for cause in (error, error.__cause__)):
        message = f"it takes more than {memory_bytes_max >> 20} MiB of memory; read it in Python"
    elif isinstance(error, ImportError) and sys.modules.get("pyarrow"):
        message = f"{error}. Install it on this node, or ask another node"
    elif isinstance(error, ImportError):
        message = (
            "tables and Parquet need pyarrow, which this node lacks: install peerdisco's extra "
            "`arrow` there, or ask another node"
        )
    elif not isinstance(error, EXPECTED):
        message = f"{type(error).__name__}: {error}"
        trace = traceback.format_exc()
    message = printable_name(message[:MESSAGE_CHARACTERS_MAX])
    return Refusal(message, trace.encode(errors="replace").decode())


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
    os._exit(0)
