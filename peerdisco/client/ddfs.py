"""`DDFS`, the client for the cluster's replicated file system.

A blob is immutable bytes. A tag is a named, mutable list of blobs and other tags, newest first. The
methods and their arguments have the same names and order as in Disco. `tagging/tagnames.py` parses
tag names, `storage/` turns inputs into blobs, and `async_ddfs.py` provides the methods for asyncio.
"""

import builtins
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import islice
from pathlib import Path
from typing import IO, TYPE_CHECKING, Self

import msgspec

from peerdisco.client.errors import BadInput, NotFound, TokenNeeded, Unavailable
from peerdisco.client.request_parts import check_durability
from peerdisco.client.resolve import Peer, connect
from peerdisco.client.storage.chunks import CHUNK_BYTES, LINE_BYTES_MAX, Piece
from peerdisco.client.storage.entries import as_listed, as_stored, blob_name, entry_of, name_in
from peerdisco.client.storage.file_arguments import (
    as_file_list,
    list_chunk_sources,
    list_push_sources,
)
from peerdisco.client.storage.sources import (
    FILES_AT_ONCE,
    File,
    NamedFile,
    UploadSource,
    rejoin_chunks,
    sources_of,
)
from peerdisco.client.storage.updating import NewFile, Update
from peerdisco.client.storage.upload import find_known, upload
from peerdisco.client.tagging.tagnames import (
    TagLike,
    TagRef,
    canonizetag,
    default_token,
    istag,
    parse_tag,
)
from peerdisco.client.tagging.walking import Visit, expand, find_tags, walk
from peerdisco.client.transport.remote_file import RemoteFile
from peerdisco_common.rest.disco_urls import as_disco
from peerdisco_common.rest.file_names import file_name, safe_name
from peerdisco_common.rest.messages import BlobView, TagHistory, TagTokenKind, TagView
from peerdisco_common.urls import (
    BLOB,
    DISCO_RESULTS_TAG,
    OOB_TAG,
    blob_id,
)

if TYPE_CHECKING:
    from peerdisco.client.storage.chunk_contents import Reader

RETRIES = 10
"""Disco's default for `retries`."""
LIST_PAGE = 10_000
BATCH_BYTES_MAX = 30 << 20
"""Maximum size of the entries in one request; a node accepts 32 MiB."""
TOKENS = {"ddfs:read-token": TagTokenKind.READ, "ddfs:write-token": TagTokenKind.WRITE}
"""The special attributes through which a tag's tokens are read and set, as in Disco."""
URLS = "ddfs:urls"
"""The read-only attribute that contains a tag's entries."""

type Urls = Iterable[str | Sequence[str]]
"""The entries of a tag. Each entry is a URL, or the replica URLs of one blob or file."""


class Tag(TagView, frozen=True, kw_only=True):
    """A DDFS tag whose fields can also be read as in Disco, for example `tag["urls"]`."""

    def __getitem__(self, key: str) -> object:
        """Look up one of Disco's keys: `urls`, `user-data`, `id` or `last-modified`."""
        return as_disco(self)[key]


class Stored(tuple[TagView, list[list[str]]]):
    """The result of an upload: a tuple of the updated tag and the newly added entries.

    Attributes:
        left_out: After an update, the names of the files that the tag already had.
    """

    left_out: Sequence[str]

    def __new__(cls, tag: TagView, urls: list[list[str]], left_out: Sequence[str] = ()) -> Self:
        stored = super().__new__(cls, (tag, urls))
        stored.left_out = left_out
        return stored

    def __getnewargs__(self) -> tuple[TagView, list[list[str]], Sequence[str]]:
        return *self, self.left_out


class DDFS:
    """A client for DDFS, the cluster's replicated file system.

    Files are stored as immutable blobs. A tag is a named list of blobs and other tags.

    Methods raise NotFound for a missing tag, InvalidTag for an invalid name, and TokenNeeded for a
    protected tag without a valid token. Any method may raise NoCluster, Unavailable or Refused.

    Args:
        peer: The `host:port` of any node, or a client string. See `connect` for the default.
        token: The token for protected tags. The defaults are `DDFS_READ_TOKEN` and
            `DDFS_WRITE_TOKEN`. A token that is passed to a method or appears in a tag's URL takes
            precedence.
        master: Disco's name for `peer`.

    Example:
        >>> from io import BytesIO
        >>> from peerdisco import DDFS
        >>> ddfs = DDFS()
        >>> stored = ddfs.push("notes", [(BytesIO(b"hello"), "greeting.txt")])
        >>> [(file.name, file.read()) for file in ddfs.pull("notes")]
        [('greeting.txt', b'hello')]
        >>> ddfs.delete("notes")
        >>> ddfs.exists("notes")
        False
    """

    def __init__(self, peer: Peer = None, *, token: str | None = None, master: Peer = None) -> None:
        self.cluster = connect(peer or master)
        self._token = token

    def push(
        self,
        tag: TagLike,
        files: File | Iterable[File | NamedFile],
        replicas: int | None = None,
        forceon: Sequence[str] = (),
        retries: int = RETRIES,
        delayed: bool = False,
        update: bool = False,
        token: str | None = None,
        durability: str | None = None,
    ) -> Stored:
        """Store each file unchanged as one blob, and add the blobs to the front of the tag.

        Args:
            tag: The tag to create or extend.
            files: Paths, URLs or open binary files, or `(file, name)` pairs. The default name is
                the file's base name; Disco programs see the name after `safe_name`. A directory
                that Spark or pandas wrote is expanded to its files, whose names then include their
                partition directories.
            replicas: The number of copies of each blob, from 1 to 7. If the tag is new or has fewer
                copies, the number is stored in the attribute `ddfs:replicas` and applies to all
                blobs of the tag. The default is the tag's setting, or else the cluster's.
            forceon: Ignored. It is accepted for compatibility with Disco.
            retries: Ignored, because every call retries on other nodes.
            delayed: Ignored. It is accepted for compatibility with Disco.
            update: Whether to skip the files that the tag already has, and to replace those that
                have grown. Raises BadInput if a file with a known name has changed in another way,
                or if two files have the same name.
            token: The tag's write token.
            durability: How many copies must exist before the call returns. `local` waits for one
                node, which is enough for data that you can recreate. `quorum` waits for two nodes,
                or three in a cluster that tolerates two failures. `all` waits for every replica,
                and fails while a replica's node is down. The default is the tag's `ddfs:durability`
                attribute, or else `quorum`.

        Returns:
            A pair of the updated tag and the new entries. Its `left_out` attribute lists the files
            that `update` skipped.
        """
        del forceon, retries
        check_durability(durability)
        ref = parse_tag(tag)
        sources = list_push_sources(files, distinct=update)
        changes = self._update(ref, token) if update else None
        put = partial(upload, self.cluster, replicas=replicas, durability=durability, tag=ref.name)
        stored: list[NewFile] = []
        while batch := self._push_batch(sources, put, changes.blobs if changes else ()):
            stored += batch
        if changes is not None:
            return Stored(*changes.apply(stored, replicas), changes.left_out)
        urls = [entry for file in stored for entry in file.entries]
        return Stored(self.tag(tag, urls, token, delayed=delayed, replicas=replicas), urls)

    def _update(self, ref: TagRef, token: str | None) -> Update:
        write_token = self.write_token(ref, token)

        def get() -> TagView:
            try:
                return self.get(ref.name, write_token)
            except TokenNeeded:
                return self.cluster.tag(ref.name, token=default_token(write=False))

        tag = partial(self.tag, ref.name, token=write_token)
        put = partial(self.put, ref.name, token=write_token)
        return Update(self.cluster, ref.name, get, tag, put)

    def _push_batch(
        self,
        sources: Iterator[UploadSource],
        put: Callable[[builtins.list[Piece]], builtins.list[BlobView]],
        known: Container[str] = (),
    ) -> builtins.list[NewFile]:
        """Upload the next batch of files, except for `known` blobs, and close the files."""
        batch = list(islice(sources, FILES_AT_ONCE))
        with ExitStack() as spools:
            pieces = [spools.enter_context(source.piece(self.cluster)) for source in batch]
            found = [find_known(piece, known) for piece in pieces]
            sent = iter(put([piece for piece, blob in zip(pieces, found, strict=True) if not blob]))
        return [
            NewFile(source.blob_name, [entry_of(blob or next(sent), source.blob_name)])
            for blob, source in zip(found, batch, strict=True)
        ]

    def chunk(
        self,
        tag: TagLike,
        files: File | Iterable[File | NamedFile],
        replicas: int | None = None,
        forceon: Sequence[str] = (),
        retries: int = RETRIES,
        delayed: bool = False,
        update: bool = False,
        token: str | None = None,
        chunk_size: int = CHUNK_BYTES,
        max_record_size: int = LINE_BYTES_MAX,
        reader: "Reader | str | None" = None,  # noqa: UP037
        format: str = "zstd",  # noqa: A002 - the usual name
        durability: str | None = None,
        encoding: str | None = None,
    ) -> Stored:
        """Split files into chunks for parallel processing, and add them to the front of a tag.

        Each chunk becomes one map task, and no record is split between chunks. Compressed files are
        decompressed. Text is stored as UTF-8, and invalid bytes are kept with a warning.

        Args:
            tag: The tag to create or extend.
            files: Paths, open binary files, or URLs that start with `blob:`, `tag://`, `http://`,
                `https://` or `file://`. A tag is expanded to all its blobs.
            replicas: The number of copies of each blob, from 1 to 7, as for `push`.
            forceon: Ignored. It is accepted for compatibility with Disco.
            retries: Ignored. It is accepted for compatibility with Disco.
            delayed: Ignored. It is accepted for compatibility with Disco.
            update: Whether to skip the files that the tag already has, and to replace those that
                have grown. Raises BadInput if a file with a known name has changed in another way.
            token: The tag's write token.
            chunk_size: The approximate size of a chunk in bytes before compression. For the `disco`
                format, this is the size after compression.
            max_record_size: The maximum size of a record in bytes. A larger record raises an error
                that reports its position.
            reader: Where to split the text: `csv` splits between rows and respects quoted line
                breaks, `tsv` splits between unquoted rows, and `lines` splits after any line. Only
                `csv` and `tsv` chunks remember the header row. The default is `csv` for `.csv` and
                `.tsv` files, even if compressed. You can also pass a function that yields records,
                like a `map_reader`.
            format: `zstd` (compressed), `plain` (text only) or `disco` (Disco's stream format).
            durability: `local`, `quorum` or `all`, as for `push`.
            encoding: The text encoding. The default is UTF-8, unless there is a byte order mark.

        Returns:
            A pair of the updated tag and the new entries. Its `left_out` attribute lists the files
            that `update` skipped.
        """
        # These modules are slow to import, because they load the decompressors.
        from peerdisco.client.storage.chunk_contents import parse_chunking
        from peerdisco.client.storage.chunking import former_urls, name_chunks, store

        del forceon, retries
        check_durability(durability)
        ref = parse_tag(tag)
        chunking = parse_chunking(format, reader, chunk_size, max_record_size, encoding)
        inputs = list_chunk_sources(files, partial(self.blobs, ignore_missing=False))
        sources = rejoin_chunks(inputs, chunking.has_rows)
        changes = self._update(ref, token) if update else None
        if changes is not None:
            former = partial(former_urls, self.cluster, chunking=chunking)
            sources = changes.unchunked(sources, former)
        stored = store(
            self.cluster,
            sources,
            chunking,
            replicas=replicas,
            durability=durability,
            tag=ref.name,
            known=changes.blobs if changes is not None else (),
        )
        new_files = [
            name_chunks(source, chunks, is_update=update)
            for source, chunks in zip(sources, stored, strict=True)
        ]
        if changes is not None:
            return Stored(*changes.apply(new_files, replicas), changes.left_out)
        urls = [entry for file in new_files for entry in file.entries]
        return Stored(self.tag(tag, urls, token, delayed=delayed, replicas=replicas), urls)

    def pull(
        self,
        tag: TagLike,
        blobfilter: Callable[[str], bool] = lambda _: True,
        token: str | None = None,
    ) -> Iterator[RemoteFile]:
        """Yield each blob of a tag as a seekable binary file.

        Each file has the `name` that it was pushed with, downloads its content when you read it,
        and is closed when you advance to the next file. The bytes are returned as stored, so use
        `peerdisco.dataflow.read_records` to decode a chunk.

        Args:
            tag: The tag to read.
            blobfilter: A function that receives each blob's name after `safe_name`, and returns
                True for the blobs to yield.
            token: The tag's read token.
        """
        sent_token = self.read_token(parse_tag(tag), token)
        for replicas in self.blobs_of(self.get(tag, sent_token), token=sent_token):
            if replicas[0].startswith(BLOB) and blobfilter(name_in(replicas)):
                with self.cluster.open_blob(blob_id(replicas[0])) as file:
                    known = file_name(replicas)
                    file.name = known.name if known is not None else file.url
                    file.allow_seeking()
                    yield file

    def http_urls(self, tag: TagLike, token: str | None = None) -> builtins.list[str]:
        """Return a local HTTP URL for each file in a tag, for libraries that read from URLs.

        For example, you can call `polars.scan_parquet(ddfs.http_urls(tag))`. This program forwards
        the requests to the cluster, so the URLs work only on this machine and only while the
        program runs.

        Raises:
            BadInput: The tag contains entries that are not whole files, such as chunks.
        """
        from peerdisco.client.storage.relay import relayed_urls  # loads an HTTP server

        sent_token = self.read_token(parse_tag(tag), token)
        entries = self.blobs_of(self.get(tag, sent_token), ignore_missing=False, token=sent_token)
        return relayed_urls(self.cluster, entries)

    def download(
        self,
        tag: TagLike,
        folder: str | Path,
        *,
        overwrite: bool = False,
        token: str | None = None,
        progress: Callable[[int, int], None] | None = None,
    ) -> builtins.list[Path]:
        """Download the files in a tag to a directory, and return their paths.

        Pushed files are restored byte for byte, and the chunks of a file are joined again. Names
        that would escape the directory are changed, and duplicate names are numbered, newest first.
        A warning reports each renamed file.

        Args:
            tag: The tag to download.
            folder: The directory to write to.
            overwrite: Whether to replace existing files.
            token: The tag's read token.
            progress: A function that receives the number of files written and the total number.

        Raises:
            BadInput: A file already exists, or the tag refers to data outside the cluster. Nothing
                was written.
        """
        from peerdisco.client.storage.downloading import download  # loads the decompressors

        ref = parse_tag(tag)
        sent_token = self.read_token(ref, token)
        entries = self.blobs_of(self.get(tag, sent_token), ignore_missing=False, token=sent_token)
        return download(self.cluster, ref.name, entries, Path(folder), overwrite, progress)

    def save(
        self,
        jobname: str,
        files: File | Iterable[File],
        retries: int = RETRIES,
        token: str | None = None,
    ) -> str:
        """Add files to the tag that holds a job's saved results, and return the tag's name.

        A file is skipped if the job already has a saved file with the same name. `retries` is
        ignored.
        """
        del retries
        tag = self.job_tag(jobname)
        named = [
            (source.file, source.blob_name and self.job_blob(jobname, source.blob_name))
            for source in sources_of(as_file_list(files))
        ]
        sources = list_push_sources(named, distinct=True)
        urls: list[list[str]] = []
        while batch := self._push_batch(sources, partial(upload, self.cluster, tag=tag)):
            urls += (entry for file in batch for entry in file.entries)
        self.tag(tag, urls, token, update=True)
        return tag

    def tag(
        self,
        tag: TagLike,
        urls: Urls,
        token: str | None = None,
        *,
        update: bool = False,
        delayed: bool = False,
        if_version: int | None = None,
        replicas: int | None = None,
    ) -> TagView:
        """Add URLs to the front of a tag, and return the updated tag.

        More than 30 MiB of URLs are sent in several requests. If one request fails, the earlier
        requests are not undone.

        Args:
            tag: The tag to create or extend.
            urls: The URLs of blobs or other tags.
            token: The tag's write token.
            update: Whether to skip URLs that the tag already contains.
            delayed: Ignored, because changes are always batched.
            if_version: Apply the change only if the tag has this version. Pass 0 to require that
                the tag does not exist.
            replicas: The number of copies of each blob, as for `push`.
        """
        ref = parse_tag(tag)
        append = partial(
            self.cluster.append,
            ref.name,
            unique=update,
            delayed=delayed,
            replicas=replicas,
            token=self.write_token(ref, token),
        )
        batches = entry_batches(_replica_lists(urls))
        if not update:
            batches.reverse()  # each batch is prepended to the one before
        *before, last = batches
        for batch in before:
            version = append(batch, if_version=if_version, brief=True).version
            if_version = None if if_version is None else version
        return append(last, if_version=if_version)

    def put(
        self,
        tag: TagLike,
        urls: Urls,
        token: str | None = None,
        *,
        if_version: int | None = None,
    ) -> TagView:
        """Replace all URLs in a tag atomically, and return the updated tag.

        If `if_version` is set, the change is applied only if the tag has that version. Pass 0 to
        require that the tag does not exist.
        """
        ref = parse_tag(tag)
        return self.cluster.replace(
            ref.name,
            _replica_lists(urls),
            if_version=if_version,
            token=self.write_token(ref, token),
        )

    def get(self, tag: TagLike, token: str | None = None, *, version: int | None = None) -> Tag:
        """Return a tag with its entries, attributes and version number.

        Pass `version` to read the entries of an earlier version.
        """
        ref = parse_tag(tag)
        view = self.cluster.tag(ref.name, token=self.read_token(ref, token), version=version)
        return msgspec.convert(view, Tag, from_attributes=True)

    def history(self, tag: TagLike, *, token: str | None = None) -> TagHistory:
        """Return a tag's recent changes and retained versions, with their times and authors."""
        ref = parse_tag(tag)
        return self.cluster.tag_history(ref.name, token=self.read_token(ref, token), complete=True)

    def revert(
        self,
        tag: TagLike,
        version: int | None = None,
        *,
        if_version: int | None = None,
        token: str | None = None,
    ) -> TagView:
        """Restore an earlier version of a tag, and return the updated tag.

        The revert is recorded as a new change. It also works for a deleted tag, even if a new tag
        has taken the name.

        Args:
            tag: The tag to revert.
            version: The version to restore. By default, the last change to the entries is undone.
            if_version: Apply the change only if this is the tag's newest version.
            token: The tag's write token.

        Raises:
            NotFound: The version is no longer retained.
            Refused: The newest version differs from `if_version`.
        """
        ref = parse_tag(tag)
        sent_token = self.write_token(ref, token)
        if sent_token is None:  # a revert reads the tag, which may have only a read token
            sent_token = self.read_token(ref, token)
        return self.cluster.revert_tag(ref.name, version, if_version=if_version, token=sent_token)

    def drop_versions(self, tag: TagLike, *, token: str | None = None) -> None:
        """Permanently delete the earlier versions of a tag, keeping its current entries."""
        ref = parse_tag(tag)
        self.cluster.drop_tag_versions(ref.name, token=self.write_token(ref, token))

    def urls(self, tag: TagLike, token: str | None = None) -> builtins.list[builtins.list[str]]:
        """Return the entries of a tag, newest first, without expanding nested tags."""
        return [list(replicas) for replicas in self.get(tag, token=token).urls]

    def blobs(
        self, tag: TagLike, ignore_missing: bool = True, token: str | None = None
    ) -> builtins.list[builtins.list[str]]:
        """Return the entries of a tag and of all nested tags, newest first.

        Each entry is a list of URLs. For a chunk, the list omits the URL that contains the file
        name, which `urls` includes. A missing tag counts as empty, or raises NotFound if
        `ignore_missing` is False.
        """
        try:
            view = self.get(tag, token)
        except NotFound:
            if not ignore_missing:
                raise
            return []
        sent_token = self.read_token(parse_tag(tag), token)
        entries = self.blobs_of(view, ignore_missing=ignore_missing, token=sent_token)
        return list(map(as_listed, entries))

    def blobs_of(
        self, view: TagView, *, ignore_missing: bool = True, token: str | None = None
    ) -> builtins.list[builtins.list[str]]:
        """Expand a tag that `get` returned into its entries and the entries of all nested tags.

        Each entry is a complete list of URLs, including the URL that contains the file name.
        """
        return list(
            expand(
                self.cluster,
                view.urls,
                token=self.read_token(TagRef(view.name), token),
                ignore_missing=ignore_missing,
                ancestors=frozenset([view.name]),
            )
        )

    def walk(
        self, tag: TagLike, ignore_missing: bool = True, token: str | None = None
    ) -> Iterator[Visit]:
        """Yield `(path, child_tags, blobs)` for a tag and each nested tag, depth first."""
        ref = parse_tag(tag)
        sent_token = self.read_token(ref, token)
        return walk(self.cluster, ref.name, token=sent_token, ignore_missing=ignore_missing)

    def findtags(
        self, tags: TagLike, ignore_missing: bool = True, token: str | None = None
    ) -> Iterator[tuple[str, builtins.list[str], builtins.list[builtins.list[str]]]]:
        """Yield `(tag, child_tags, blobs)` once for each tag that is reachable from `tags`."""
        refs = [parse_tag(tag) for tag in ([tags] if isinstance(tags, str) else tags)]
        sent_token = self.read_token(refs[0], token) if refs else None
        names = [ref.name for ref in refs]
        return find_tags(self.cluster, names, token=sent_token, ignore_missing=ignore_missing)

    def exists(self, tag: TagLike, *, token: str | None = None) -> bool:
        """Return True if the tag exists. No token is needed, even for a protected tag."""
        try:
            self.attrs(tag, token=token)
        except NotFound:
            return False
        except TokenNeeded:
            return True
        return True

    def delete(self, tag: TagLike, token: str | None = None, *, now: bool = False) -> None:
        """Delete a tag, if it exists.

        By default, `undelete` can restore the tag for a week. Pass `now=True` to delete the tag
        permanently. Once the deletion is permanent, garbage collection removes the blobs of all its
        versions, unless another tag refers to them.
        """
        ref = parse_tag(tag)
        self.cluster.delete_tag(ref.name, now=now, token=self.write_token(ref, token))

    def undelete(self, tag: TagLike, *, token: str | None = None) -> TagView:
        """Restore a deleted tag with its entries, attributes, tokens, owner and history.

        Raises:
            NotFound: The tag never existed, or has been deleted permanently.
            Refused: A tag with the same name exists.
        """
        ref = parse_tag(tag)
        return self.cluster.undelete_tag(ref.name, token=self.write_token(ref, token))

    def attrs(self, tag: TagLike, token: str | None = None) -> dict[str, str]:
        """Return all attributes of a tag as a dictionary."""
        ref = parse_tag(tag)
        return self.cluster.attributes(ref.name, token=self.read_token(ref, token))

    def getattr(
        self, tag: TagLike, attribute: str, token: str | None = None
    ) -> str | builtins.list[builtins.list[str]] | None:
        """Return one attribute of a tag, or raise NotFound if the attribute is not set.

        The special attribute `ddfs:urls` returns the tag's entries. `ddfs:read-token` and
        `ddfs:write-token` return the tag's tokens, or None if the token is not set.
        """
        if attribute == URLS:
            return self.urls(tag, token=token)
        if attribute in TOKENS:
            ref = parse_tag(tag)
            sent_token = self._token_for(ref, token, write=TOKENS[attribute] is TagTokenKind.WRITE)
            return self.cluster.token(ref.name, TOKENS[attribute], token=sent_token)
        attributes = self.attrs(tag, token=token)
        if attribute not in attributes:
            raise NotFound(404, f"tag {parse_tag(tag).name} has no attribute {attribute}")
        return attributes[attribute]

    def setattr(self, tag: TagLike, attribute: str, value: str, token: str | None = None) -> None:
        """Set an attribute of a tag.

        To protect the tag with a token, set `ddfs:read-token` or `ddfs:write-token`.
        """
        _check_settable(attribute)
        ref = parse_tag(tag)
        sent_token = self.write_token(ref, token)
        if attribute in TOKENS:
            self.cluster.set_token(ref.name, TOKENS[attribute], value, token=sent_token)
        else:
            self.cluster.set_attribute(ref.name, attribute, value, token=sent_token)

    def delattr(self, tag: TagLike, attribute: str, token: str | None = None) -> None:
        """Delete an attribute of a tag, or remove one of its tokens."""
        _check_settable(attribute)
        ref = parse_tag(tag)
        sent_token = self.write_token(ref, token)
        if attribute in TOKENS:
            self.cluster.set_token(ref.name, TOKENS[attribute], None, token=sent_token)
        else:
            self.cluster.delete_attribute(ref.name, attribute, token=sent_token)

    def read_token(self, ref: TagRef, token: str | None) -> str | None:
        """Return the token to send when reading this tag, or None if there is no token."""
        return self._token_for(ref, token, write=False)

    def write_token(self, ref: TagRef, token: str | None) -> str | None:
        """Return the token to send when changing this tag, or None if there is no token."""
        return self._token_for(ref, token, write=True)

    def _token_for(self, ref: TagRef, token: str | None, *, write: bool) -> str | None:
        for candidate in (token, ref.token, self._token):
            if candidate is not None:
                return candidate
        return default_token(write=write)

    @classmethod
    def tarblobs(
        cls,
        tarball: str | Path,
        compress: bool = True,
        include: str = "",
        exclude: str = "",
        *,
        safe_names: bool = True,
    ) -> Iterator[tuple[str, IO[bytes], int]]:
        """Yield `(name, open_file, size)` for each file in a tar archive.

        Args:
            tarball: The path of the archive, which may be compressed.
            compress: Whether to compress each file with gzip.
            include: Yield only files whose names contain this string.
            exclude: Skip files whose names contain this string.
            safe_names: Whether to apply `safe_name` to each name, as Disco does. This can make
                different names equal.

        Raises:
            BadInput: The file is not a tar archive, or is damaged or truncated.
        """
        from peerdisco.client.storage.tarballs import read_members  # loads the decompressors

        yield from read_members(
            tarball, compress=compress, include=include, exclude=exclude, safe_names=safe_names
        )

    @classmethod
    def safe_name(cls, name: str) -> str:
        """Replace the characters in `name` that Disco does not allow in blob names."""
        return safe_name(name)

    @classmethod
    def blob_name(cls, url: str) -> str:
        """Return the blob name in a URL, without its directories and timestamp."""
        return blob_name(url)

    @classmethod
    def job_blob(cls, jobname: str, filename: str) -> str:
        """Return the blob name under which `save` stores a file for a job."""
        return f"disco:blob:{jobname}:{filename.rpartition('/')[2]}"

    @classmethod
    def job_oob(cls, jobname: str) -> str:
        """Return the name of the tag that holds a job's out-of-band (side) results."""
        return OOB_TAG + jobname

    @classmethod
    def job_tag(cls, jobname: str) -> str:
        """Return the name of the tag in which `save` stores a job's files."""
        return DISCO_RESULTS_TAG + jobname

    # Defined last, since it hides the built-in `list` from the annotations that follow it.
    def list(
        self, prefix: str = "", *, partial_ok: bool = False, deleted: bool = False
    ) -> Iterator[str]:
        """Yield tag names in sorted order.

        Args:
            prefix: Yield only names that start with this string.
            partial_ok: Whether to accept an incomplete listing when some nodes do not respond.
            deleted: Whether to list deleted tags that can be restored, instead of existing tags.

        Raises:
            Unavailable: Some nodes did not respond, so names may be missing. This error is raised
                after the known names have been yielded.
        """
        after = ""
        missing = 0
        while True:
            page = self.cluster.tags(prefix=prefix, after=after, limit=LIST_PAGE, deleted=deleted)
            missing = max(missing, page.missing)
            yield from page.names
            if not (after := page.next):
                break
        if missing and not partial_ok:
            raise Unavailable(
                f"the nodes that store {missing} of the 4096 key partitions do not "
                "respond, so names may be missing"
            )


def _replica_lists(urls: Urls) -> list[list[str]]:
    """Convert each tag entry to a list of replica URLs, removing access tokens from tag URLs."""
    entries = [urls] if isinstance(urls, str) else urls
    lists = [[entry] if isinstance(entry, str) else as_stored(entry) for entry in entries]
    return [[_without_token(url) for url in replicas] for replicas in lists]


def _check_settable(attribute: str) -> None:
    if attribute == URLS:
        raise BadInput(f"{URLS} is read-only; use `put` to replace the URLs of a tag")


def entry_batches(entries: list[list[str]]) -> list[list[list[str]]]:
    """Split tag entries into batches that are each small enough for one request.

    The order is preserved. The result always contains at least one batch, which may be empty.
    """
    batches: list[list[list[str]]] = [[]]
    size = 0
    for entry in entries:
        length = len(msgspec.json.encode(entry)) + 1
        if batches[-1] and size + length > BATCH_BYTES_MAX:
            batches.append([])
            size = 0
        batches[-1].append(entry)
        size += length
    return batches


def _without_token(url: str) -> str:
    return canonizetag(url) if istag(url) else url
