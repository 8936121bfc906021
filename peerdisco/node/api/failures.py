"""Converts the errors of the storage layer into API errors, which have an HTTP status."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterator

from peerdisco_common.rest import errors
from peerdisco_dht.errors import (
    BadName,
    Conflict,
    Denied,
    Forgotten,
    Limit,
    NoSuchBlob,
    NoSuchTag,
    NoSuchVersion,
    OverQuota,
    StorageError,
    StorageFull,
    TagDeleted,
    Unavailable,
)

logger = logging.getLogger(__name__)

_TRANSLATIONS: tuple[tuple[type[Exception], Callable[[str], errors.ApiError]], ...] = (
    (TagDeleted, lambda name: errors.NotFound(TagDeleted.describe(name))),
    (NoSuchVersion, errors.NotFound),
    (NoSuchTag, lambda name: errors.NotFound(f"tag {name!r} does not exist")),
    (Denied, errors.TagTokenNeeded),
    (NoSuchBlob, lambda blob: errors.NotFound(f"blob {blob} does not exist on any reachable node")),
    (BadName, errors.BadRequest),
    (Conflict, errors.Conflict),
    (Limit, errors.TooLarge),
    (Forgotten, errors.Conflict),
    (StorageFull, errors.StorageFull),
    (OverQuota, errors.OverQuota),
)


@contextlib.contextmanager
def translate_storage_errors(what: str = "") -> Iterator[None]:
    """Re-raise any storage error from the `with` block as the corresponding ApiError.

    `what` names the resource, as in "the tag list", for the message about unreachable replicas.
    """
    try:
        yield
    except Unavailable as error:
        if not what:
            raise errors.Unavailable(str(error)) from error
        logger.info("unavailable what=%s error=%s", what, error)
        raise errors.Unavailable(
            f"cannot reach enough replicas of {what}; retry when more nodes are back"
        ) from error
    except tuple(error_type for error_type, _ in _TRANSLATIONS) as error:
        build_error = next(
            build for error_type, build in _TRANSLATIONS if isinstance(error, error_type)
        )
        raise build_error(str(error)) from error
    except StorageError as error:
        raise errors.Unavailable(str(error)) from error
