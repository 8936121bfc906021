"""A Disco-compatible `DDFS` client.

In each tag entry that it returns, the URL that contains the blob's name comes first.
"""

import builtins
import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

import msgspec

from peerdisco import client
from peerdisco.client.ddfs import TOKENS, URLS
from peerdisco.client.opening import open_any
from peerdisco.client.storage.entries import as_stored
from peerdisco.client.tagging.tagnames import InvalidTag, canonizetag, istag, relativizetag, tagname
from peerdisco.disco.inputs import literal_raw
from peerdisco.disco.opening import input_url
from peerdisco.disco.settings import DiscoSettings, peer_of
from peerdisco.disco.settings import master as master_of
from peerdisco.disco.util import iterify
from peerdisco.disco.worker.files import describing
from peerdisco.worker.streams import apply_streams
from peerdisco_common.rest.disco_urls import as_disco, disco_tag_url
from peerdisco_common.rest.messages import TagView
from peerdisco_common.urls import DISCO, RAW, unwrap_text, wrap_text

Entries = list[list[str]]

DELETED = "deleted"


class _Tag(dict[str, Any]):
    """A tag as Disco's JSON, which also has the attributes of peerdisco's tags."""

    def __init__(self, view: TagView) -> None:
        super().__init__(as_disco(view))
        vars(self).update(msgspec.structs.asdict(view))


class _Blobs(Entries):
    """A list that also supports `next`, since Disco's `blobs` is a generator."""

    _taken = 0

    def __next__(self) -> list[str]:
        if self._taken >= len(self):
            raise StopIteration
        self._taken += 1
        return self[self._taken - 1]

    def __iter__(self) -> Iterator[list[str]]:
        return iter(self[self._taken :])

    def __reduce__(self) -> tuple[type[Entries], tuple[Entries]]:
        return list, (list(self),)


class DDFS:
    """A Disco-compatible client for the cluster's distributed file system.

    Methods that are not defined here are forwarded to `peerdisco.DDFS`.

    Args:
        master: The URL of any node, or a `Disco` object. If omitted, the default cluster is used.
        proxy: Ignored, because any node can serve any request.
        settings: The Disco settings. By default they are read from the environment.
    """

    safe_name = client.DDFS.safe_name
    blob_name = client.DDFS.blob_name
    job_blob = client.DDFS.job_blob
    job_oob = client.DDFS.job_oob
    job_tag = client.DDFS.job_tag
    tarblobs = client.DDFS.tarblobs

    def __init__(
        self, master: Any = None, proxy: Any = None, settings: DiscoSettings | None = None
    ) -> None:
        del proxy
        self.peer = peer_of(master, settings)
        self._files = client.DDFS(self.peer)

    @property
    def master(self) -> str:
        """The address that another client can use to connect to this cluster."""
        return master_of(self.peer)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._files, name)

    def get(self, tag: Any, token: str | None = None) -> Any:
        """Return a tag as a dictionary, with entries in `urls` and attributes in `user-data`."""
        view = self._files.get(tag, token)
        return _Tag(msgspec.structs.replace(view, urls=tuple(map(_to_disco_entry, view.urls))))

    def urls(self, tag: Any, token: str | None = None) -> Entries:
        """Return a tag's entries, newest first. Each entry is a list of replica URLs."""
        return list(map(_to_disco_entry, self._files.urls(tag, token)))

    def blobs(self, tag: Any, ignore_missing: bool = True, token: str | None = None) -> Entries:
        """Return the replica URLs of each blob in a tag, following links to other tags."""
        return _Blobs(map(_to_disco_entry, self._files.blobs(tag, ignore_missing, token)))

    def walk(self, tag: Any, ignore_missing: bool = True, token: str | None = None) -> Any:
        """Yield (path of tags, linked tags, blobs) for each reachable tag, depth first."""
        for path, tags, blobs in self._files.walk(tag, ignore_missing, token):
            yield path, tags, blobs and list(map(_to_disco_entry, blobs))

    def findtags(self, tags: Any, ignore_missing: bool = True, token: str | None = None) -> Any:
        """Yield (tag, linked tags, blobs) for each reachable tag."""
        for tag, named, blobs in self._files.findtags(tags, ignore_missing, token):
            yield tag, named, list(map(_to_disco_entry, blobs))

    def list(self, prefix: str = "") -> builtins.list[str]:
        """Return the names of all tags that start with `prefix`."""
        return list(self._files.list(prefix))

    def exists(self, tag: Any) -> bool:
        """Return True if the tag exists, and False if it is missing or its name is invalid."""
        try:
            return self._files.exists(tag)
        except client.Refused as refusal:
            if refusal.status != HTTPStatus.BAD_REQUEST:
                raise
            return False
        except InvalidTag:
            return False

    def delete(self, tag: Any, token: str | None = None, *, now: bool = False) -> str:
        """Delete a tag if it exists. With `now=True`, the tag cannot be restored afterwards."""
        self._files.delete(tag, token, now=now)
        return DELETED

    def delattr(self, tag: Any, attribute: str, token: str | None = None) -> str:
        """Delete an attribute of a tag, if it exists."""
        self._files.delattr(tag, attribute, token)
        return DELETED

    def _download(self, url: str) -> Any:
        """Send a GET request for a URL's path to Disco's REST API.

        This method is private in Disco, but programs call it.
        """
        parts = urlsplit(url)
        path = f"{parts.path}?{parts.query}" if parts.query else parts.path
        return self._files.cluster.session.call("GET", path, object)

    def setattr(self, tag: Any, attr: str, val: str, token: str | None = None) -> None:
        """Set the tag's attribute `attr` to `val`.

        The prefix `ddfs:` is reserved. An unknown name with that prefix raises CommError with
        status 404.
        """
        if attr.startswith("ddfs:") and attr not in (URLS, *TOKENS):
            raise client.NotFound(
                HTTPStatus.NOT_FOUND,
                f"tags have no attribute {attr}: choose a name without ddfs: at its start",
            )
        self._files.setattr(tag, attr, val, token)

    def pull(
        self,
        tag: Any,
        blobfilter: Callable[[str], bool] = lambda _: True,
        token: str | None = None,
    ) -> Iterator[Any]:
        """Yield an open file for each of the tag's blobs whose name passes `blobfilter`.

        The file's `url` attribute contains the blob's name. Each file is closed when the iteration
        continues.
        """
        for entry in self.blobs(tag, ignore_missing=False, token=token):
            if blobfilter(self.blob_name(entry[0])):
                file: Any = open_any(self._files.cluster, entry)
                with file:
                    file.url = entry[0]
                    yield file

    def push(self, tag: Any, files: Iterable[Any], *arguments: Any, **more: Any) -> Any:
        """Upload files to a tag, and return `(tag URLs, replica URLs of each file)`.

        With `update=True`, only the first of several files with the same name is stored. See
        `peerdisco.DDFS.push` for the other options.
        """
        sources = list(map(_binary, iterify(files)))
        if more.get("update"):
            sources = list({_name(source): source for source in reversed(sources)}.values())[::-1]
        stored, urls = self._files.push(tag, sources, *arguments, **more)
        return _urls(stored), list(map(_to_disco_entry, urls))

    def chunk(
        self,
        tag: Any,
        urls: Iterable[Any],
        *arguments: Any,
        reader: Any = None,
        input_stream: Sequence[Callable[..., Any]] = (),
        params: Any = None,
        **more: Any,
    ) -> Any:
        """Store inputs in a tag as chunks, and return `(tag URLs, replica URLs of each chunk)`.

        The chunks contain lines by default. If you pass `reader` or `input_stream`, the chunks
        contain the records that these functions yield. See `peerdisco.DDFS.chunk` for the other
        options.
        """
        urls = [
            input_url(literal_raw(url)) if isinstance(url, str) else url for url in iterify(urls)
        ]
        if reader is not None or input_stream:
            reader = partial(_read, (*describing(input_stream, reader), reader), params)
        elif all(isinstance(url, str) and url.startswith(RAW) for url in urls):
            reader = _text
        more["reader"] = reader
        stored, chunks = self._files.chunk(tag, urls, *arguments, **more)
        return _urls(stored), list(map(_to_disco_entry, chunks))

    def tag(self, tag: Any, urls: Iterable[Any], *arguments: Any, **more: Any) -> Any:
        """Add entries to the start of a tag, and return the URLs of the tag's new version."""
        return _urls(self._files.tag(tag, _to_native_entries(urls), *arguments, **more))

    def put(self, tag: Any, urls: Iterable[Any], *arguments: Any, **more: Any) -> Any:
        """Replace all entries of a tag, and return the URLs of the tag's new version."""
        return _urls(self._files.put(tag, _to_native_entries(urls), *arguments, **more))


def canonizetags(tags: Any) -> list[str]:
    """Convert tags to the form `tag://name`. Raises InvalidTag."""
    return [canonizetag(tag) for tag in iterify(tags)]


def relativizetags(tags: Any, parent: Any) -> list[str]:
    """Convert the tags that `parent` links to into the form `tag://name`. Raises InvalidTag."""
    return [relativizetag(tag, parent) for tag in iterify(tags)]


def _urls(tag: Any) -> list[str]:
    """Return the URLs of a tag's current version, which are valid until the tag changes."""
    return [disco_tag_url("localhost", tag)]


def _to_disco_entry(entry: Sequence[str]) -> list[str]:
    """Convert a tag's entry to the form that Disco's programs read, with Disco's URL first."""
    urls = sorted(as_stored(entry), key=lambda url: not url.startswith(DISCO))
    return [unwrap_text(url) for url in urls]


def _to_native_entries(urls: Iterable[Any]) -> list[list[str]]:
    return [[wrap_text(url) for url in iterify(entry)] for entry in iterify(urls)]


def _binary(source: Any) -> Any:
    """Return a source for `push`, converting an open text file to UTF-8 bytes."""
    file, *name = source if isinstance(source, tuple) else (source,)
    if isinstance(file, io.TextIOBase):
        file = io.BytesIO(file.read().encode())
    return (file, *name) if name else file


def _name(source: Any) -> Any:
    return source[1] if isinstance(source, tuple) else str(source).rpartition("/")[2]


def _text(file: Any, size: int, url: str) -> list[str]:
    """Return the whole text of a `raw://` URL as a single record."""
    del size, url
    return [file.read().decode()]


def _read(streams: Any, params: Any, file: Any, size: int, url: str) -> Any:
    return apply_streams(streams, file, size, url, params)


__all__ = [
    "DDFS",
    "InvalidTag",
    "canonizetag",
    "canonizetags",
    "istag",
    "relativizetag",
    "relativizetags",
    "tagname",
]
