"""Downloads the files of a tag into a local folder.

Anyone who can write to a tag controls its file names, so the names are sanitized, and all paths are
checked before anything is written. A file gets its final name only when it is complete.
"""

import os
import re
import secrets
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import IO, BinaryIO, cast

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, PeerdiscoError
from peerdisco.client.opening import open_any
from peerdisco.client.parallel import Pool
from peerdisco.client.simulating import check_write
from peerdisco.client.storage.batches import read_ahead
from peerdisco.client.warnings import warn
from peerdisco.dataflow.errors import CorruptRecords, NoText
from peerdisco.dataflow.formats import ReadOptions, identify
from peerdisco_common.local_paths import is_windows
from peerdisco_common.rest.file_names import StoredFile, is_file, printable_name, stored_files
from peerdisco_common.urls import BLOB, JOB, RAW

NAME_BYTES_MAX = 255
SUFFIX_BYTES_MAX = 24
DEPTH_MAX = 12
"""The maximum nesting of folders; even with long names, the path stays within system limits."""
RENAMES_SHOWN = 10
_UNSAFE = re.compile(r"[\x00-\x1f\x7f-\x9f\\\u202a-\u202e\u2066-\u2069]")
_UNSAFE_ON_WINDOWS = re.compile(
    r'[<>:"|?*\\]|[. ]\Z|\A(?=(?:con|prn|aux|nul|conin\$|conout\$|(?:com|lpt)[1-9¹²³]) *(?:\.|\Z))',
    re.IGNORECASE,
)
"""Matches names that Windows rejects, or treats as a drive, an alternate stream or a device."""


def download(
    cluster: Cluster,
    tag: str,
    entries: Sequence[Sequence[str]],
    folder: Path,
    overwrite: bool,
    progress: Callable[[int, int], None] | None,
) -> list[Path]:
    """Write the files of a tag into a folder; `DDFS.download` explains the arguments."""
    check_write(folder)
    for entry in entries:
        if not entry[0].startswith((BLOB, JOB, RAW)):
            raise BadInput(
                f"{tag} lists {printable_name(entry[0]):.200}, which is not stored in the cluster; "
                "nothing was written"
            )
    files = [part for file in stored_files(entries) for part in _split_if_records(file)]
    paths = [folder.joinpath(*parts) for parts in _choose_paths(tag, files)]
    for path in paths:
        _check_target(path, folder, overwrite=overwrite)
    folder.mkdir(parents=True, exist_ok=True)
    as_stored = []
    with Pool() as pool:
        fetched = read_ahead(cluster, files, _find_only_url)
        written = pool.map(
            partial(_write, cluster, pool, overwrite), zip(fetched, paths, strict=True)
        )
        for number, (path, is_text) in enumerate(zip(paths, written, strict=True), 1):
            if not is_text:
                as_stored.append(path)
            if progress is not None:
                progress(number, len(paths))
    if as_stored:
        warn(
            f"{len(as_stored)} of the files, such as {as_stored[0]}, hold binary records and no "
            "text: read them with `peerdisco.dataflow.read_records`, or the tag with `ddfs xcat`"
        )
    return paths


def _find_only_url(file: StoredFile) -> str:
    """Return the URL of a file that is stored in one piece, or "" for any other file."""
    return file.entries[0][0] if len(file.entries) == 1 else ""


def _split_if_records(file: StoredFile) -> list[StoredFile]:
    """Return the files to download for one stored file.

    A file of lines is returned unchanged. If its chunks hold records, each chunk becomes a separate
    file.
    """
    if file.name is None or file.name.part is None or file.name.part.unit == "lines":
        return [file]
    return [chunk for entry in file.entries for chunk in stored_files([entry])]


def _choose_paths(tag: str, files: Sequence[StoredFile]) -> list[tuple[str, ...]]:
    """Choose a safe and unique relative path for each file, and warn of changed names."""
    digits = len(str(len(files)))
    wanted = [
        file.content_name or f"{tag}-{number:0{digits}}" for number, file in enumerate(files, 1)
    ]
    safe = list(map(_safe_components, wanted))
    folders = {_path_key(parts[:depth]) for parts in safe for depth in range(1, len(parts))}
    reserved = folders | set(map(_path_key, safe))
    taken = set(folders)
    numbers: Counter[str] = Counter()
    names = []
    notes = []
    for file, name, parts in zip(files, wanted, safe, strict=True):
        chosen = parts
        key = _path_key(parts)
        while _path_key(chosen) in (taken if chosen is parts else reserved):
            numbers[key] += 1
            chosen = (*parts[:-1], _fit_name(parts[-1], f"~{numbers[key] + 1}"))
        taken.add(_path_key(chosen))
        reserved.add(_path_key(chosen))
        names.append(chosen)
        # The files of a table have a leading "./", whose removal needs no warning.
        if "/".join(chosen) != name.removeprefix("./"):
            notes.append(f"{printable_name(name):.200} is written as {'/'.join(chosen)}")
        if file.name is not None and file.name.part is not None and file.name.part.first:
            notes.append(f"{'/'.join(chosen)} is only a part of the file that was stored")
    for note in notes[:RENAMES_SHOWN]:
        warn(note)
    if len(notes) > RENAMES_SHOWN:
        warn(f"and {len(notes) - RENAMES_SHOWN} more like these")
    return names


def _safe_components(name: str) -> tuple[str, ...]:
    """Split a name into path components that cannot lead out of the target folder."""
    parts = [part for part in _UNSAFE.sub("_", name).split("/") if part not in ("", ".", "..")]
    if is_windows():
        parts = [_UNSAFE_ON_WINDOWS.sub("_", part) for part in parts]
    return tuple(map(_fit_name, parts[-DEPTH_MAX:])) or ("_",)


def check_local_names(names: Iterable[str]) -> None:
    """Raise OSError if this machine cannot store files under relative paths from the cluster."""
    if not is_windows():
        return
    advice = "Get that file separately, under another name"
    seen: dict[str, str] = {}
    for name in names:
        shown = printable_name(name)
        if any(map(_UNSAFE_ON_WINDOWS.search, name.split("/"))):
            raise OSError(f"Windows cannot store a file named {shown}. {advice}")
        if (earlier := seen.setdefault(name.casefold(), name)) != name:
            raise OSError(
                f"on Windows, {shown} would overwrite {printable_name(earlier)}. {advice}"
            )


def _fit_name(name: str, mark: str = "") -> str:
    """Insert `mark` before a name's extensions, and shorten the name to fit file system limits."""
    try:
        data = os.fsencode(name)
    except UnicodeEncodeError:
        data = name.encode("ascii", "backslashreplace").replace(b"\\", b"_")
    dot = data.find(b".", max(1, len(data) - SUFFIX_BYTES_MAX))
    stem, suffix = (data, b"") if dot < 0 else (data[:dot], data[dot:])
    end = mark.encode() + suffix
    if len(stem + end) > NAME_BYTES_MAX:
        stem = stem[: NAME_BYTES_MAX - len(end)].decode(errors="ignore").encode()
    return os.fsdecode(stem + end)


def _path_key(parts: Sequence[str]) -> str:
    """Return a key that is equal for paths that refer to the same file on this platform."""
    path = "/".join(parts)
    return path.casefold() if sys.platform == "darwin" or is_windows() else path


def _check_target(path: Path, folder: Path, *, overwrite: bool) -> None:
    for parent in path.relative_to(folder).parents[:-1]:
        inner = folder / parent
        if inner.is_symlink() or (inner.exists() and not inner.is_dir()):
            raise BadInput(
                f"{inner} is a link or a file, but it must be a folder so that {path} can be "
                "written"
            )
    if path.is_dir() and not path.is_symlink():
        raise BadInput(f"{path} is a folder, but the tag has a file of that name")
    if os.path.lexists(path) and not overwrite:
        raise BadInput(f"{path} exists: choose another folder, or pass --overwrite")


def _write(
    cluster: Cluster,
    pool: Pool,
    overwrite: bool,
    item: tuple[tuple[StoredFile, bytes | None], Path],
) -> bool:
    """Download one file to its local path.

    Returns False if the file holds records instead of text. Records are written in their stored
    format.
    """
    (file, contents), path = item
    path.parent.mkdir(parents=True, exist_ok=True)
    unfinished = path.with_name(f".peerdisco-{secrets.token_hex(8)}.part")
    is_text = True
    try:
        with unfinished.open("xb") as target:
            try:
                for entry in file.entries:
                    _copy(cluster, pool, entry, contents, target, as_text=not is_file(entry))
            except NoText as error:
                if len(file.entries) > 1:  # such chunks cannot be joined
                    raise BadInput(f"{file.name}: {error}") from error
                target.seek(0)
                target.truncate()
                _copy(cluster, pool, file.entries[0], contents, target, as_text=False)
                is_text = False
        _check_target(path, path.parent, overwrite=overwrite)
        unfinished.replace(path)
    except CorruptRecords as error:
        raise PeerdiscoError(f"cannot read {file.name or file.entries[0][0]}: {error}") from error
    finally:
        unfinished.unlink(missing_ok=True)
    return is_text


def _copy(
    cluster: Cluster,
    pool: Pool,
    entry: Sequence[str],
    contents: bytes | None,
    target: IO[bytes],
    *,
    as_text: bool,
) -> None:
    # Read only the first URL: other replicas of an entry may name files of this machine.
    with open_any(cluster, entry[:1], contents) as blob:
        content = cast("BinaryIO", blob)
        if as_text:
            form, content = identify(content)
            content = form.text(content, ReadOptions()) if form.is_chunk else content
        target.writelines(pool.blocks(content))
