"""Copies a batch of a map's results, keeping only the class and the lines of each exception."""

import pickle
from compression import zstd
from typing import Any, BinaryIO

from peerdisco.dataflow.record_stream import ITEMS, ITEMS_MAGIC, RecordWriter, framed, read_frames
from peerdisco.dataflow.values.item_results import Raised
from peerdisco.dataflow.values.trust import loads_untrusted
from peerdisco.spec.reports.safe_texts import HIDDEN, redact_error, redact_traceback


def write_redacted(source: BinaryIO, target: BinaryIO) -> None:
    """Copy a stream of results. The values stay pickled, so that they do not change."""
    writer = RecordWriter(target, ITEMS_MAGIC)
    for frame in read_frames(source):
        results: Any = loads_untrusted(zstd.decompress(frame.stored))
        first, values, pickles, raised, _ = results
        safe = {position: _redact(error) for position, error in raised.items()}
        # The classes are left out, because they contain the program's code and its globals.
        data = pickle.dumps((first, values, pickles, safe, {}), 5)
        writer.write_framed(*framed(ITEMS, zstd.compress(data), frame.records))
    writer.finish()


def _redact(error: Raised) -> Raised:
    line, trace, _, data = error
    try:
        parts: Any = loads_untrusted(data)
        data = pickle.dumps((parts[0], parts[1], (HIDDEN,), {}), 5)
    except Exception:  # The client then builds an exception from the line.
        data = b""
    return redact_error(line, trace), redact_traceback(trace), b"", data
