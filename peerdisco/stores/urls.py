"""Resolves a URL to its fsspec file system for reading, or to a `Store` for writing.

Most functions raise ImportError without fsspec or the URL's library, and pass on its errors.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from peerdisco.stores.azure import AzureStore
from peerdisco.stores.objects import ObjectStore
from peerdisco.stores.s3 import S3Store
from peerdisco.stores.store import Store
from peerdisco_common.content_codings import list_codings
from peerdisco_common.urls import AZURE, FILE, OBJECT_STORES, S3, split_chain


def locate(url: str) -> tuple[Any, str]:
    """Return the fsspec file system of a URL, and the path within it."""
    from fsspec.core import url_to_fs  # fsspec is optional

    if "::" not in url or split_chain(url)[1]:
        system, path = url_to_fs(url)
        return system, path
    system = url_to_fs(url.partition("::")[0])[0]
    return system, system._strip_protocol(url)


def open_store(url: str) -> Store:
    """Open the files below a URL as the kind of `Store` that suits its file system."""
    from fsspec.implementations.cached import CachingFileSystem

    system, path = locate(url)
    inner = system.fs if isinstance(system, CachingFileSystem) else system
    if _implements(inner, S3):
        return S3Store(inner, path)
    if _implements(inner, AZURE):
        return AzureStore(inner, path)
    return ObjectStore(inner, path) if _implements(inner, OBJECT_STORES) else Store(system, path)


def cannot_move(url: str) -> bool:
    """Return True if a URL's store is known to reject all moves, like Google's zonal buckets."""
    if url.startswith(FILE) or url.partition("://")[0] in (*S3, *AZURE):  # slow to load, and able
        return False
    with suppress(Exception):  # whoever writes there explains what is wrong
        return not open_store(url).can_move()
    return False


def is_encoded(info: Mapping[str, Any]) -> bool:
    """Return True if the store decompresses an object on reading, so its listed size is wrong."""
    return bool(list_codings(content_encoding_of(info)))


def content_encoding_of(info: Mapping[str, Any]) -> str:
    """Return the `Content-Encoding` of an object in a store that may act on it, or else ""."""
    azure = getattr(info.get("content_settings"), "content_encoding", None)
    return str(info.get("contentEncoding") or azure or "")


def _implements(system: Any, schemes: Sequence[str]) -> bool:
    """Return True if `system` is, or derives from, an async file system for one of `schemes`."""
    protocols = (vars(kind).get("protocol") for kind in type(system).__mro__)
    names = (
        name
        for protocol in protocols
        for name in (protocol if isinstance(protocol, tuple) else [protocol])
    )
    return bool(system.async_impl) and any(name in schemes for name in names)
