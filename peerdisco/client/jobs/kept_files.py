"""Fetches the files that a job's functions or a run's program have left.

`peerdisco/worker/left_files.py` has archived them. One worker process can store several archives,
which all have the same *origin*. Each of them replaces or continues the files of the earlier ones.
"""

import os
import shutil
import stat
import sys
from collections.abc import Iterable
from itertools import count
from pathlib import Path
from typing import IO

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import PeerdiscoError
from peerdisco.client.opening import open_url
from peerdisco.spec.reports.run_logs import FILES_MAGIC, IS_CONTINUED
from peerdisco_common.local_paths import is_windows

type _Versions = dict[str, dict[str, Path]]
"""The local path of each file, by the file's name and by its origin."""


def fetch_files(
    cluster: Cluster, job: str, archives: Iterable[tuple[str, str]], parent: str | Path
) -> Path:
    """Unpack archives, given by origin and URL, into a new folder in `parent`, and return it.

    Raises PeerdiscoError. The folder is removed if the download fails.
    """
    import filecmp
    import tarfile

    versions: _Versions = {}
    try:
        folder = _find_free_path(Path(parent, job.replace(":", "-") if is_windows() else job), 1)
        folder.mkdir(parents=True)
        try:
            for origin, url in archives:
                with open_url(cluster, url)[0] as archive:
                    archive.read(len(FILES_MAGIC))
                    _extract(archive, origin, folder, versions)
        except BaseException:
            shutil.rmtree(folder, ignore_errors=True)
            raise
    except (OSError, tarfile.TarError) as error:
        raise PeerdiscoError(
            f"cannot save the files of {job} in {os.path.abspath(parent)}: {error}. Run "
            f"`peerdisco job files {job}` in another folder"
        ) from None
    for first, *others in (paths.values() for paths in versions.values()):
        for other in others:
            if filecmp.cmp(first, other, shallow=False):
                other.unlink()
    return folder


def rescue_files(cluster: Cluster, job: str, archives: Iterable[tuple[str, str]]) -> None:
    """Fetch the files of a job that is going to be deleted, and print where they are."""
    from tempfile import gettempdir

    parent = Path.cwd() if os.access(".", os.W_OK) else Path(gettempdir())
    folder = fetch_files(cluster, job, archives, parent)
    sys.stderr.write(f"peerdisco: a function has left files, which are in {folder}\n")


def announce_files(job: str) -> None:
    """Print how to fetch the files of a job that stays in the cluster."""
    sys.stderr.write(
        f"peerdisco: a function has left files. To fetch them: peerdisco job files {job}\n"
    )


def _find_free_path(path: Path, first: int) -> Path:
    """Return `path`, or that path with a number from `first` on after it, whichever is free."""
    candidates = (Path(f"{path}.{number}") if number > 1 else path for number in count(first))
    return next(candidate for candidate in candidates if not os.path.lexists(candidate))


def _extract(archive: IO[bytes], origin: str, folder: Path, versions: _Versions) -> None:
    import tarfile

    root = folder.resolve()
    with tarfile.open(fileobj=archive, mode="r|") as tar:
        for member in tar:
            path = (root / member.name).resolve()
            source = tar.extractfile(member) if member.isreg() else None
            if source is None or root not in path.parents:
                raise tarfile.TarError(f"{member.name!r} is not a file within the job's folder")
            path.parent.mkdir(parents=True, exist_ok=True)
            paths = versions.setdefault(member.name, {})
            path = paths[origin] = paths.get(origin) or _find_free_path(path, len(paths) + 1)
            path.touch(member.mode & 0o777 | stat.S_IRUSR | stat.S_IWUSR)
            with path.open("ab" if IS_CONTINUED in member.pax_headers else "wb") as target:
                shutil.copyfileobj(source, target)
