"""What can be wrong with records; whose fault it is shows in the type. Next: `record_stream.py`."""

from __future__ import annotations

import reprlib


class CorruptRecords(ValueError):
    """A record stream is damaged, cut short, or no record stream at all.

    Nothing that was read before the damage is wrong: every batch carries its own checksum.
    """


class NoText(ValueError):
    """A text is wanted, but the records of the stream are no lines. The file is sound."""

    def __str__(self) -> str:
        """What can be done about it."""
        return (
            "its records are not lines of text; read them with `peerdisco ddfs xcat` or "
            "`result_iterator`"
        )


class UnreadableKind(ValueError):
    """A text is wanted, but the file is of a kind that is not read here. The file is sound.

    The message says what it is and what to do, without the name of the file.
    """


class BadRow(ValueError):
    """A table has a row that could be read in more than one way, or in none.

    The message names the file, the line and what to do.
    """


class UnsafeRecord(ValueError):
    """A record cannot be rebuilt here without running code that came with it.

    Raised only when records are read without trust; the file itself is sound. The message says
    what would help: often an import.
    """


class BadRecord(TypeError):
    """A job's function produced something that is not a record. The user's to correct.

    Attributes:
        part: The key or the value that is to blame, where that is known.
    """

    def __init__(self, message: str, part: object = None) -> None:
        super().__init__(message)
        self.part = part


TRUST_HINT = (
    "read them with result_iterator(..., trusted=True) if you trust every node of this cluster"
)
"""The last resort, in the messages of UnsafeRecord."""

SHOWN_CHARACTERS_MAX = 100


def shown(value: object) -> str:
    """A value in a message: cut short, and never a failure of its own."""
    return _SHORT.repr(value)


_SHORT = reprlib.Repr()
_SHORT.maxstring = _SHORT.maxother = _SHORT.maxlong = SHOWN_CHARACTERS_MAX
