"""`ddfs://` for fsspec, so that libraries such as pandas can read and write tags as files.

    fsspec.open("ddfs://logs/2026", "rt")        pandas.read_csv("ddfs://table.csv")

A tag is a file; `storage/parts.py` describes its contents. Writing replaces the tag when the file
is closed. A file that is closed by an exception, or never closed, changes nothing.

Each tag has one path, and each path belongs to one tag:

- Colons become slashes and @ become dots, since tag names have neither: `logs:2026@csv` is
  `logs/2026.csv`. `logs` is a directory as long as it contains a tag. If there is a tag `logs` too,
  it is also a file, and directory traversal finds both it and the tags below it.
- Other characters that a tag name cannot have are escaped as @@ and two hexadecimal digits for each
  byte: `b=x` is the tag `b@@3dx`.
- A component keeps its @ where dots would name another tag, or would lead out of the folder that
  files are copied to: `a:@@:b` is `a/@@/b`.
- A colon next to another one or at either end stays, since no file name is empty: `a::b` is `a/:b`.

A file can be opened by any of these forms, or by the tag's own name.

Several Parquet files cannot be read as one, so their tag is a read-only *folder* of them. Listings
of the directories above show it as a file, since they read no tag. It is also copied, moved,
replaced and deleted like a file.

`peer=` selects the cluster, and `token=` is for protected tags. A file system object stays with its
cluster when it is sent to another machine, as Dask does, so `PEERDISCO` or `peer` must be an
address that works there too.

Install `peerdisco[fsspec]`.
"""

import os
import re
import sys
import warnings
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import UTC, datetime
from errno import EACCES, EEXIST, ENOENT
from fnmatch import fnmatchcase
from glob import has_magic
from http import HTTPStatus
from pathlib import Path, PurePosixPath
from typing import IO, Any

from fsspec.callbacks import DEFAULT_CALLBACK, Callback
from fsspec.config import apply_config
from fsspec.implementations.local import LocalFileSystem
from fsspec.spec import AbstractBufferedFile, AbstractFileSystem
from msgspec.structs import replace

from peerdisco.client.ddfs import DDFS, Urls
from peerdisco.client.errors import BadInput, NotFound, Refused, TokenNeeded
from peerdisco.client.resolve import configured_peer, connect
from peerdisco.client.storage.chunks import whole
from peerdisco.client.storage.downloading import check_local_names
from peerdisco.client.storage.entries import entry_of
from peerdisco.client.storage.parquet_folders import EXTENSION, Folder, LongFolders, folder_of
from peerdisco.client.storage.parts import PartCache, TagFile
from peerdisco.client.storage.sources import SpooledInput
from peerdisco.spec.writing.table_folders import is_partition
from peerdisco.spec.writing.written_output import is_part
from peerdisco_common.addresses import format_address
from peerdisco_common.contexts import assigned
from peerdisco_common.local_paths import is_windows
from peerdisco_common.rest.messages import BlobView, TagView

PROTOCOL = "ddfs"
EXCLUSIVE, WRITE, READ = "xb", "wb", "rb"

_SLASH = re.compile(r"(?<=[^:]):(?=.)")
_ESCAPES = re.compile(r"(?:@@[0-9a-f]{2})+")
# Before two hexadecimal digits the first of two dots is escaped, or `1..20` would mean `1 `.
_ESCAPED = re.compile(r"[^A-Za-z0-9_\-@:/.]|\.(?=\.[0-9a-f]{2})")
_TO_TAG = str.maketrans("/.", ":@")

_shows_folders = ContextVar("shows_folders", default=True)
"""Whether the methods inherited from fsspec see the Parquet files inside tags."""


class _PinsCluster(type(AbstractFileSystem)):  # type: ignore[misc]  # fsspec has no types
    """A metaclass that passes the default cluster to the constructor as an explicit `peer`.

    This is needed because fsspec caches and pickles a file system by its arguments.
    """

    def __call__(cls, *args: Any, **kwargs: Any) -> Any:
        given = kwargs | dict(zip(("peer", "token"), args, strict=False))
        options = apply_config(
            cls, {key: value for key, value in given.items() if value is not None}
        )
        options["peer"] = options.get("peer") or _default_peer()
        filesystem = super().__call__(**options)
        if (
            filesystem.ddfs.cluster.session.is_replaced
        ):  # new objects use the cluster that is there now
            cls.clear_instance_cache()
            filesystem = super().__call__(**options)
        return filesystem


def _default_peer() -> str:
    return configured_peer() or ",".join(map(format_address, connect().session.target.addresses))


class DDFSFileSystem(AbstractFileSystem, metaclass=_PinsCluster):  # type: ignore[misc]  # no types
    """An fsspec file system that presents a cluster's tags as files under `ddfs://`.

    Args:
        peer: The `host:port` of any node, or a client string. If omitted, the default cluster is
            used, as described in `peerdisco.client.resolve`.
        token: The token for protected tags.
    """

    protocol = PROTOCOL
    root_marker = ""

    def __init__(self, peer: str | None = None, token: str | None = None, **options: Any) -> None:
        super().__init__(peer=peer, token=token, **options)
        self.ddfs = DDFS(peer, token=token)
        self._parts = PartCache(self.ddfs.cluster)
        self._long_folders = LongFolders()

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(each) for each in path]
        return path_of(tag_of(str(path).removeprefix(f"{PROTOCOL}://").strip("/")))

    def info(self, path: str, **_: Any) -> dict[str, Any]:
        """Return a dictionary that describes a file or directory.

        For a file, the dictionary includes the size, version, owner and modification time. The size
        is None if the tag cannot be read as a file. Opening such a tag raises an error that
        explains why.
        """
        path = self._strip_protocol(path)
        if path:
            try:
                tag = self._get(path)
            except NoFile:
                if not self._has_children(path):
                    raise
            else:
                if self._files_in(path, tag):
                    return _file(path, 0, tag) | _directory(path)
                return _file(path, self._size(tag), tag)
        return _directory(path)

    def ls(self, path: str, detail: bool = True, **_: Any) -> list[Any]:
        """List a directory, as dictionaries if `detail` is true and as paths otherwise.

        The listing omits file sizes, which `info` provides. A detailed listing has two entries for
        a path that is both a file and a directory.
        """
        path = self._strip_protocol(path)
        found: dict[tuple[str, str], dict[str, Any]] = {}
        start = len(path) + 1 if path else 0
        for name in self._iter_paths_below(path):
            child, slash, _rest = name[start:].partition("/")
            entry = (_directory if slash else _file_without_size)(name[:start] + child)
            found.setdefault((entry["name"], entry["type"]), entry)
        if not found and path:
            if files := self._files_in(path):
                return list(map(_file_without_size, files)) if detail else files
            return [self.info(path)] if detail else [self.info(path)["name"]]
        entries = [found[key] for key in sorted(found)]
        return entries if detail else list(dict.fromkeys(entry["name"] for entry in entries))

    def find(
        self,
        path: str,
        maxdepth: int | None = None,
        withdirs: bool = False,
        detail: bool = False,
        **kwargs: Any,
    ) -> Any:
        """List all files at or below a path, without looking up their sizes.

        A path that is both a file and a directory is listed as a file.
        """
        del kwargs  # fsspec would pass them to `ls`, which needs none
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        path = self._strip_protocol(path)
        found: dict[str, dict[str, Any]] = {}
        start = len(path) + 1 if path else 0
        for name in self._iter_paths_below(path):
            parts = name[start:].split("/")
            if withdirs:
                for depth in range(1, len(parts)):
                    folder = name[:start] + "/".join(parts[:depth])
                    if maxdepth is None or depth <= maxdepth:
                        found.setdefault(folder, _directory(folder))
            if maxdepth is None or len(parts) <= maxdepth:
                found[name] = _file_without_size(name)
        if path and self.ddfs.exists(tag_of(path)):
            files = self._files_in(path)
            found |= {name: _file_without_size(name) for name in files or [path]}
            if files and withdirs:
                found[path] = _directory(path)
        elif path and found and withdirs:
            found[path] = _directory(path)
        names = sorted(found)
        return {name: found[name] for name in names} if detail else names

    def glob(self, path: str, maxdepth: int | None = None, **kwargs: Any) -> Any:
        """Return the paths that match a glob pattern, including Parquet files inside tags.

        To avoid returning the same data twice, a tag's contents are searched only if neither that
        tag nor a tag below it matches. If the directory part of the pattern contains a wildcard,
        tag contents are searched only if the pattern ends with `.parquet`.
        """
        detail = kwargs.pop("detail", False)
        parent, _, pattern = self._strip_protocol(path).rpartition("/")
        searches = pattern.endswith(EXTENSION) if has_magic(parent) else has_magic(pattern)
        searches = searches and parent and _shows_folders.get() and not str(path).endswith("/")
        with assigned(_shows_folders, value=_shows_folders.get() and not has_magic(str(path))):
            found = super().glob(path, maxdepth, detail=True, **kwargs)
            tags = {parent.removesuffix("/**")} if searches else set()
            if searches and has_magic(parent):
                for tag_pattern in {parent, *tags}:
                    tags.update(super().glob(tag_pattern, maxdepth, withdirs=False))
        tags -= {*found, *(str(folder) for name in found for folder in PurePosixPath(name).parents)}
        for tag in sorted(tags):
            try:
                names = self._folder(tag).files
            except NoFile:
                continue
            except (BadInput, TokenNeeded) as error:
                raise BadInput(
                    f"cannot search {tag} for {pattern}: {error}. Narrow the pattern to leave that "
                    "tag out"
                ) from None
            files = (f"{tag}/{name}" for name in names if fnmatchcase(name, pattern))
            found |= {file: _file_without_size(file) for file in files}
        return dict(sorted(found.items())) if detail else sorted(found)

    def _folder(self, path: str, tag: TagView | None = None) -> Folder:
        self._long_folders.note(path, None)
        tag = tag or self._tag(path)
        folder = folder_of(tag, self._entries(tag), self._strip_protocol)
        self._long_folders.note(path, folder)
        return folder

    def _files_in(self, path: str, tag: TagView | None = None) -> list[str]:
        """List the Parquet files in a tag that is presented as a folder.

        The result is empty if `path` is not such a tag.

        A tag with other tags below it is not a folder, because readers would mistake those tags for
        parts of its table.
        """
        with suppress(NoFile, BadInput, TokenNeeded):
            names = self._folder(path, tag).files if path and _shows_folders.get() else {}
            has_partitions = any("/" in name and not path.endswith(name) for name in names)
            if (len(names) > 1 or has_partitions) and not self._has_children(path):
                return [f"{path}/{name}" for name in names]
        return []

    def _file_of_folder(self, path: str) -> TagView | None:
        """Look up a Parquet file inside a tag, and return None if `path` is not such a file.

        The result is a view of the tag with that file as its only entry.
        """
        *folders, name = path.split("/")
        while folders and is_partition(folders[-1]) and is_part(name.rpartition("/")[2]):
            name = f"{folders.pop()}/{name}"
        if (parent := "/".join(folders)) and name.endswith(EXTENSION):
            with suppress(NoFile, BadInput, TokenNeeded):
                tag, files = self._long_folders.find_containing(parent, name) or self._folder(
                    parent
                )
                if name in files:
                    return replace(tag, urls=(tuple(files[name]),))
        return None

    def du(self, path: str, total: bool = True, maxdepth: int | None = None, **kwargs: Any) -> Any:
        """Return the total size in bytes of the files at or below a path.

        A tag that cannot be read as a file counts as 0 bytes. With `total=False`, return a
        dictionary of sizes by path instead.
        """
        sizes = super().du(path, total=False, maxdepth=maxdepth, **kwargs)
        for name in [name for name, size in sizes.items() if size == 0]:  # it may be a folder
            sizes[name] = sum(
                self.size(file) or 0 for file in self._files_in(name) if file not in sizes
            )
        return sum(size or 0 for size in sizes.values()) if total else sizes

    def _iter_paths_below(self, path: str) -> Iterator[str]:
        """Yield the paths of all tags below a directory."""
        prefix = f"{path}/" if path else ""
        paths = map(path_of, self.ddfs.list(tag_of(prefix)))
        return (found for found in paths if found.startswith(prefix))

    def _has_children(self, path: str) -> bool:
        return any(True for _ in self._iter_paths_below(path))

    def exists(self, path: str, **_: Any) -> bool:
        """Return True if the file or directory exists. Checking for a tag requires no token."""
        path = self._strip_protocol(path)
        if not path or self.ddfs.exists(tag_of(path)) or self._has_children(path):
            return True
        return self._file_of_folder(path) is not None

    def created(self, path: str) -> datetime:
        """Return the modification time, because tags do not record a creation time."""
        return self.modified(path)

    def modified(self, path: str) -> datetime:
        """Return the time of the file's last change, in UTC."""
        return datetime.fromtimestamp(self._get(path).modified, UTC)

    def ukey(self, path: str) -> str:
        """Return the tag's version as a string, which changes whenever the tag changes."""
        return str(self._get(path).version)

    def get(
        self,
        rpath: Any,
        lpath: Any,
        recursive: bool = False,
        callback: Callback = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        """Download files from `rpath` to the local `lpath`. Use `recursive` for directories.

        Raises:
            FileExistsError: A path is both a file and a directory, which a local disk cannot
                represent. Nothing is downloaded in that case.
        """
        if is_windows() and not isinstance(lpath, list) and (recursive or has_magic(str(rpath))):
            check_local_names(self.expand_path(rpath, recursive=recursive, maxdepth=maxdepth))
        if recursive and not isinstance(lpath, list):
            names = self.expand_path(rpath, recursive=True, maxdepth=maxdepth)
            for folder in sorted({self._parent(name) for name in names} & set(names) - {""}):
                if self.ddfs.exists(tag_of(folder)) and self._has_children(folder):
                    raise FileExistsError(
                        f"{folder} is both a file and a directory, which a local disk cannot "
                        "store: download the file separately, and the directory's contents as "
                        f"{folder}/*"
                    )
        with assigned(
            _shows_folders, value=has_magic(str(rpath))
        ):  # `get_file` copies whole folders
            super().get(rpath, lpath, recursive, callback, maxdepth, **kwargs)

    @assigned(_shows_folders, value=True)
    def get_file(self, rpath: str, lpath: Any = None, *args: Any, **kwargs: Any) -> None:
        """Download one file, or one tag that contains several Parquet files."""
        super().get_file(rpath, lpath, *args, **kwargs)
        if isinstance(lpath, str | os.PathLike) and os.path.isdir(lpath):
            folder = self._strip_protocol(rpath)
            names = {file: file.removeprefix(f"{folder}/") for file in self._files_in(folder)}
            check_local_names(names.values())
            for file, name in names.items():
                super().get_file(file, os.path.join(lpath, name))

    @assigned(_shows_folders, value=False)
    def put(
        self,
        lpath: Any,
        rpath: Any,
        recursive: bool = False,
        callback: Callback = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        """Upload files from the local `lpath` to `rpath`. Use `recursive` for directories.

        Raises:
            FileExistsError: Two files map to the same tag. Nothing is uploaded in that case.
        """
        if not isinstance(rpath, list):
            found = LocalFileSystem().expand_path(lpath, recursive=recursive, maxdepth=maxdepth)
            _check_distinct(path for path in found if os.path.isfile(path))
        super().put(lpath, rpath, recursive, callback, maxdepth, **kwargs)

    @assigned(_shows_folders, value=False)
    def copy(self, *args: Any, **kwargs: Any) -> None:
        """Copy files within the cluster. Pass `recursive=True` to copy directories."""
        super().copy(*args, **kwargs)

    def cp_file(
        self, path1: str, path2: str, copied: dict[str, str] | None = None, **_: Any
    ) -> None:
        """Copy the file `path1` to `path2`. Both tags share the same blobs, so no data moves.

        Nothing happens if `path1` is a directory. If `copied` is provided, the target path is
        stored in it under the source path.
        """
        source = self._strip_protocol(path1)
        target = self._strip_protocol(path2)
        try:
            urls = self._get(source).urls
        except NoFile:
            if not self._has_children(source):
                raise
            return
        self._put(target, urls)
        if copied is not None:
            copied[source] = target

    def mv(
        self,
        path1: Any,
        path2: Any,
        recursive: bool = False,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        """Move files by copying them and then deleting the originals that were copied.

        Pass `recursive=True` to move directories.
        """
        del kwargs  # as fsspec does
        copied: dict[str, str] = {}
        self.copy(
            path1, path2, recursive=recursive, maxdepth=maxdepth, on_error="raise", copied=copied
        )
        if not copied:
            raise IsADirectoryError(f"{path1} is a directory: pass recursive=True to move it")
        written = set(copied.values())
        for source in copied:
            if source not in written:
                self.rm_file(source)

    def rm_file(self, path: str) -> None:
        """Delete the tag at a path.

        Raises:
            FileNotFoundError: The path does not exist.
            IsADirectoryError: The path is a directory.
            PermissionError: The tag is protected, or the path is a Parquet file inside a tag.
        """
        path = self._strip_protocol(path)
        if self.ddfs.exists(tag_of(path)):
            with _as_os_errors():
                self.ddfs.delete(tag_of(path))
            self._long_folders.note(path, None)
        elif (tag := self._file_of_folder(path)) is not None:
            raise PermissionError(
                f"{path} is in the tag {tag.name}, which can only be deleted as a whole"
            )
        elif self.exists(path):
            raise IsADirectoryError(f"{path} is a directory, not a tag")
        else:
            raise FileNotFoundError(f"tag {tag_of(path)!r} does not exist")

    _rm = rm_file

    @assigned(_shows_folders, value=False)
    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        """Delete files. Pass `recursive=True` to delete directories.

        An empty path raises ValueError, so that an unset variable cannot delete every tag.
        """
        paths = self._strip_protocol(path)
        if not paths or ("" in paths and isinstance(paths, list)):
            raise ValueError("this would delete every tag of the cluster")
        for found in self.expand_path(path, recursive=recursive, maxdepth=maxdepth):
            if not recursive or self.ddfs.exists(tag_of(found)) or self._file_of_folder(found):
                self.rm_file(found)

    def mkdir(self, path: str, create_parents: bool = True, **_: Any) -> None:
        """Do nothing: a directory exists as long as it contains a tag."""

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        """Do nothing, because directories exist implicitly when they contain a tag."""

    def rmdir(self, path: str) -> None:
        """Do nothing, because a directory disappears when its last tag is deleted."""

    def open_whole(self, path: str) -> tuple[TagFile, dict[str, Any]]:
        """Return a snapshot of a file's contents, and the file's `info`."""
        path = self._strip_protocol(path)
        tag = self._get(path)
        content = self._contents(tag)
        return content, _file(path, content.size, tag)

    def store(self, path: str, blob: BlobView, *, exclusive: bool) -> None:
        """Replace a file's contents with a blob.

        If `exclusive` is true, raise FileExistsError instead of replacing an existing file.
        """
        path = self._strip_protocol(path)
        self._put(path, [entry_of(blob, path.rpartition("/")[2])], exclusive=exclusive)

    def _get(self, path: str) -> TagView:
        path = self._strip_protocol(path)
        try:
            return self._tag(path)
        except NoFile:
            if (file := self._file_of_folder(path)) is None:
                raise
            return file

    def _tag(self, path: str) -> TagView:
        with _as_os_errors():
            return self.ddfs.get(tag_of(path))

    def _put(self, path: str, urls: Urls, *, exclusive: bool = False) -> None:
        with _as_os_errors():
            self.ddfs.put(tag_of(path), urls, if_version=0 if exclusive else None)

    def _contents(self, tag: TagView) -> TagFile:
        return self._parts.of(self._entries(tag))

    def _entries(self, tag: TagView) -> list[list[str]]:
        try:
            return self.ddfs.blobs_of(tag, ignore_missing=False)
        except NotFound as error:
            raise BadInput(f"{tag.name} refers to other tags, and {error}") from error

    def _size(self, tag: TagView) -> int | None:
        try:
            return self._contents(tag).size
        except BadInput, TokenNeeded:
            return None

    def _open(self, path: str, mode: str = READ, **options: Any) -> DDFSFile:
        if mode not in (READ, WRITE, EXCLUSIVE):
            raise ValueError(
                f"cannot open a DDFS file in mode {mode!r}: files can only be read or "
                "replaced as a whole"
            )
        if mode == EXCLUSIVE and self.ddfs.exists(tag_of(path)):  # checked again on close
            raise FileThere(HTTPStatus.CONFLICT, f"tag {tag_of(path)!r} already exists")
        return DDFSFile(self, path, mode, **options)


class DDFSFile(AbstractBufferedFile):  # type: ignore[misc]  # fsspec has no types
    """A file object for reading or replacing a tag.

    Reads use range requests and fsspec's cache. Writes are stored when the file is closed.
    """

    def __init__(self, fs: DDFSFileSystem, path: str, mode: str, **options: Any) -> None:
        self._spool: IO[bytes] | None = None
        self._earlier_error = sys.exception()
        self._is_leaked = False
        if mode == READ:
            self._content, self._details = fs.open_whole(path)
            options["size"] = self._content.size
        options["block_size"] = options.get("block_size") or "default"
        super().__init__(fs, path, mode, **options)

    def _fetch_range(self, start: int, end: int) -> bytes:
        return self._content.read(start, end)

    def _initiate_upload(self) -> None:
        self._spool = SpooledInput.make()

    def _upload_chunk(self, final: bool = False) -> bool:
        assert self._spool is not None
        self._spool.write(self.buffer.getvalue())
        if final and self.autocommit:
            self.commit()
        return True

    def commit(self) -> None:
        """Store the bytes as a blob, and replace the tag's entries with it."""
        assert self._spool is not None
        self._spool.flush()
        with self._spool as spool:
            blob = self.fs.ddfs.cluster.put_blob(whole(Path(spool.name)).open)
        self.fs.store(self.path, blob, exclusive=self.mode == EXCLUSIVE)

    def discard(self) -> None:
        """Discard what was written; the tag stays as it is."""
        if self._spool is not None:
            self._spool.close()

    def close(self) -> None:
        """Close the file and commit any written data.

        If the file is closed while a new exception is being handled, the data is discarded with a
        warning. This method checks for the exception itself, because text wrappers, fsspec and
        pandas do not pass it on.
        """
        error = sys.exception()
        if error is not None and error is not self._earlier_error:
            self._abort(f"{type(error).__name__} was raised before it was closed")
        elif self._is_leaked:
            self._abort("it was not closed")
        super().close()

    def __del__(self) -> None:
        """Discard a file that was never closed: it may be incomplete."""
        self._abort("it was not closed")
        super().__del__()

    def _dealloc_warn(self, _source: object) -> None:
        """Record that the file is being garbage collected without having been closed.

        The `io` module calls this method before it flushes such a file.
        """
        self._is_leaked = True

    def _abort(self, reason: str) -> None:
        if self.closed or self.mode == READ:
            return
        self.discard()
        self.closed: bool = True
        warnings.warn(f"{self.path} was not written and is unchanged: {reason}", stacklevel=3)


def tag_of(path: str) -> str:
    """Convert a path to a tag name. For example, `logs/2026.csv` becomes `logs:2026@csv`."""
    return _ESCAPED.sub(_escape, path).translate(_TO_TAG)


def path_of(tag: str) -> str:
    """Convert a tag name to a path. For example, `logs:2026@csv` becomes `logs/2026.csv`."""
    return "/".join(map(_file_name, _SLASH.split(tag)))


def _file_name(part: str) -> str:
    """Convert one component of a tag's name to a file name.

    The result is the most readable name that is safe and converts back to the same component.
    """
    for name in (_ESCAPES.sub(_unescape, part).replace("@", "."), part.replace("@", ".")):
        is_safe = name not in ("", ".", "..") and "\0" not in name and "/" not in name
        if is_safe and tag_of(name) == part:
            return name
    return part


def _escape(character: re.Match[str]) -> str:
    return "".join(f"@@{byte:02x}" for byte in character[0].encode(errors="surrogateescape"))


def _unescape(escapes: re.Match[str]) -> str:
    return bytes.fromhex(escapes[0].replace("@@", "")).decode(errors="surrogateescape")


def _check_distinct(paths: Iterable[str]) -> None:
    """Raise FileExistsError if two local files map to the same tag."""
    seen: dict[str, str] = {}
    for path in paths:
        other = seen.setdefault(tag_of(path), path)
        if other != path:
            raise FileExistsError(f"{other} and {path} map to the same tag; nothing was copied")


def _file_without_size(path: str) -> dict[str, Any]:
    """Return the fsspec description of a file whose size has not been looked up."""
    return {"name": path, "size": None, "type": "file"}


def _file(path: str, size: int | None, tag: TagView) -> dict[str, Any]:
    return {
        "name": path,
        "size": size,
        "type": "file",
        "version": tag.version,
        "owner": tag.owner,
        "modified": datetime.fromtimestamp(tag.modified, UTC),
    }


def _directory(path: str) -> dict[str, Any]:
    return {"name": path, "size": 0, "type": "directory"}


class NoFile(NotFound, FileNotFoundError):
    """Raised when the tag for a path does not exist."""

    errno = ENOENT


class FileProtected(TokenNeeded, PermissionError):
    """Raised when a protected tag is accessed without the correct token."""

    errno = EACCES


class FileThere(Refused, FileExistsError):
    """Raised when a file is created in exclusive mode, but its tag already exists."""

    errno = EEXIST


@contextmanager
def _as_os_errors() -> Iterator[None]:
    """Convert the client's errors in a `with` block to the OSErrors that fsspec expects.

    Each new error is an instance of both the client's class and the matching OSError subclass.
    """
    try:
        yield
    except NotFound as error:
        raise NoFile(error.status, error.message) from error
    except TokenNeeded as error:
        raise FileProtected(error.status, error.message) from error
    except Refused as error:
        if error.status != HTTPStatus.CONFLICT:
            raise
        raise FileThere(error.status, error.message) from error
