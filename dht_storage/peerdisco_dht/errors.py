"""The errors that the storage raises to its callers. This module is pure.

Failed calls between nodes raise OSError, which stays inside this package.
"""


class StorageError(Exception):
    """Base class of all errors that the storage raises to its callers."""


class BadName(StorageError, ValueError):
    """A tag, attribute or blob name is invalid. Nothing was changed."""


class TagRefused(BadName):
    """This node does not serve the tag, for the reason in the message. Nothing was changed."""


class NoSuchTag(StorageError, LookupError):
    """There is no tag of that name, or it was deleted. Nothing was changed."""


class TagDeleted(NoSuchTag):
    """The tag was deleted, and can still be restored. Nothing was changed."""

    @staticmethod
    def describe(name: str) -> str:
        """Return an error message that tells the user how to restore the deleted tag `name`."""
        return (
            f"tag {name!r} does not exist: it was deleted, and `peerdisco ddfs undelete {name}` "
            "restores it"
        )


class NoSuchVersion(StorageError, LookupError):
    """The requested version of a tag does not exist, or is no longer kept. Nothing was changed."""


class NoSuchBlob(StorageError, LookupError):
    """The blob does not exist: every node that was asked has reported that it has no copy."""


class Conflict(StorageError):
    """A write's precondition, such as an expected version, was not met. Nothing was changed."""


class Limit(StorageError, ValueError):
    """The request exceeds a size limit of tags or blobs. Nothing was changed."""


class StorageFull(StorageError):
    """This node has too little free space for the blob. Another node may accept it."""


class OverQuota(StorageError):
    """The request would exceed a quota. The message names the quota, its usage and its limit."""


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
    """A retry arrived too late to tell whether the first attempt took effect.

    The retry was not applied, because applying an operation twice would be worse than refusing it.
    """


class Denied(StorageError, PermissionError):
    """The caller's token does not permit this operation on the tag. Nothing was changed."""
