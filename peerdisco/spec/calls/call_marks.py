"""The file in which a dataset's task marks the call that it is making. This module is pure.

A process that crashes can report nothing, so its node reads this file afterwards. The worker maps
the file into memory (`worker/process/call_marks.py`), so an update needs no system call.

The file consists of blocks. Block 0 begins with three numbers: the block of the function that is
running, or 0, the number of blocks, and the number of threads that wait for a `per_process` object
to be built. Every other block describes the latest call of one function. If a call exceeds its
`call_timeout`, the process appends its stack traces and exits. A process whose function has stopped
working appends `BROKEN` and the reason instead.
"""

import struct
from typing import NamedTuple

from peerdisco_common.codec import Message

BLOCK_BYTES = 1024
FILE_BYTES_MAX = 1 << 20
"""The node reads at most this much of the file."""
HEADER = struct.Struct("qqq")
BLOCK = struct.Struct(f"qq?{BLOCK_BYTES - 17}s")
"""The fields `first`, `rows`, `may_skip` and `text` of a `MarkedCall`."""
ROW_NUMBER = "\x01"
"""Stands for the number of the call's first row in a text, which then suits every call."""
TIMED_OUT = "a call exceeded its call_timeout"
"""The `reason` of a call that has ended its process by taking too long."""
BROKEN = b"\x02"


class MarkedCall(Message, frozen=True, array_like=True):
    """The call of a user's function during which a worker process has ended.

    Attributes:
        block: Identifies the function within its task.
        first, rows: The range of the call's rows, among all rows that the function has received.
        may_skip: Whether a row may become a bad record if its call ends the process again.
        text: Names the step, the input file and the rows.
        reason: How the process has ended.
    """

    block: int
    first: int
    rows: int
    may_skip: bool
    text: str
    reason: str


class Marks(NamedTuple):
    """The content of the file. `stacks` is empty unless the call has exceeded its timeout."""

    call: MarkedCall
    stacks: bytes


def decode_marks(data: bytes, reason: str) -> Marks | None:
    """Decode the file of a process that has ended for `reason`. Returns None if no call ran."""
    block, blocks, builds = HEADER.unpack_from(data) if len(data) >= HEADER.size else (0, 0, 0)
    if builds or not 0 < block < blocks <= len(data) // BLOCK_BYTES:
        return None
    first, rows, may_skip, padded = BLOCK.unpack_from(data, block * BLOCK_BYTES)
    text = padded.rstrip(b"\0").decode(errors="ignore").replace(ROW_NUMBER, f"{first + 1:,}")
    stacks = data[blocks * BLOCK_BYTES :]
    if stacks.startswith(BROKEN):
        reason, stacks = stacks.removeprefix(BROKEN).decode(errors="ignore"), b""
    elif stacks:
        reason = TIMED_OUT
    return Marks(MarkedCall(block, first, rows, may_skip, text, reason), stacks)
