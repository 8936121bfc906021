"""The errors of the storage, and what each of them left unchanged. Pure.

Errors between machines are plain OSErrors and stay inside this package; a user of `Storage` sees
only the errors below.
"""

from __future__ import annotations


class StorageError(Exception):
    """Base class of all errors that the storage raises to its callers."""


class BadName(StorageError, ValueError):
    """A tag, attribute or blob name is invalid. Nothing was changed."""


class NoSuchTag(StorageError, LookupError):
    """There is no tag of that name, or it was deleted. Nothing was changed."""


class TagDeleted(NoSuchTag):
    """The tag was deleted, and can still be restored. Nothing was changed."""

    @staticmethod
    def describe(name: str) -> str:
        """Return the message for users."""
        return (
            f"tag {name!r} does not exist: it was deleted, and `peerdisco ddfs undelete {name}` "
            "restores it"
        )


class NoSuchVersion(StorageError, LookupError):
    """A version of a tag cannot be read; the message says why. Nothing was changed."""


class NoSuchBlob(StorageError, LookupError):
    """All nodes responded that they do not hold the blob."""


class Conflict(StorageError):
    """The condition of a write did not hold. Nothing was changed."""


class Limit(StorageError, ValueError):
    """The request is larger than what one tag or blob may hold. Nothing was changed."""


class StorageFull(StorageError):
    """This node has no free space for a blob; another one may. Nothing was stored."""


class OverQuota(StorageError):
    """A quota would be exceeded; the message names it, its usage and its limit."""


class Unavailable(StorageError):
    """Too few of the responsible nodes could be reached; try again later.

    Attributes:
        unknown: True when a write may or may not have taken effect. Repeating it with the same
            operation id is always safe.
    """

    def __init__(self, message: str, *, unknown: bool = False) -> None:
        super().__init__(message)
        self.unknown = unknown


class Forgotten(StorageError):
    """A retry came too late to know whether its first attempt took effect.

    It was not applied now: applying an operation twice would be worse than refusing it.
    """


class Denied(StorageError, PermissionError):
    """The caller's token does not allow this with the tag. Nothing was changed."""
