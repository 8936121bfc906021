"""Errors about records and input files. Each class identifies a different cause.

Pure: it does no I/O and reads no clock.
"""

import reprlib

from peerdisco_common.urls import mask_web_logins


class CorruptRecords(ValueError):
    """A file is damaged, truncated, or not a record stream at all.

    Records read before the damage are correct: every batch has its own checksum.
    """


class NoText(ValueError):
    """A file cannot be read as text, because its records are not lines.

    The file is not damaged.
    """

    def __str__(self) -> str:
        return (
            "its records are not lines of text; read them with `peerdisco ddfs xcat` or "
            "`result_iterator`"
        )


class UnreadableKind(ValueError):
    """The file is intact, but its format is not supported.

    The message names the format and the remedy, but not the file.
    """


class BadRow(ValueError):
    """A row of a table is ambiguous or malformed.

    The message names the file, the line and what to do.
    """

    def __init__(self, *args: object) -> None:
        super().__init__(*(mask_web_logins(arg) if type(arg) is str else arg for arg in args))


class UnsafeRecord(ValueError):
    """A record cannot be unpickled without running code that came with it.

    Raised only for untrusted records; the file is intact. The message names the remedy, often an
    import.
    """


class BadRecord(TypeError):
    """A job's function produced an invalid record, which the user has to correct.

    Attributes:
        part: The offending key or value, if known.
    """

    def __init__(self, message: str, part: object = None) -> None:
        super().__init__(message)
        self.part = part


TRUST_HINT = (
    "read them with result_iterator(..., trusted=True) if you trust every node of this cluster"
)
"""The remedy that messages of UnsafeRecord offer as a last resort."""

SHOWN_CHARACTERS_MAX = 100


def shown(value: object) -> str:
    """Return a shortened `repr` of a value for use in messages. This never raises."""
    return _SHORT.repr(value)


_SHORT = reprlib.Repr()
_SHORT.maxstring = _SHORT.maxother = _SHORT.maxlong = SHOWN_CHARACTERS_MAX
