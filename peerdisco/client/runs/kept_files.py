"""Keeps the files that a run's program leaves in its folder.

The files are one archive (`peerdisco/worker/left_files.py`), which the tag `run_logs.files_tag`
lists. Nodes refuse that tag to read-only tokens.
"""

import os
import tempfile
from collections.abc import Iterable
from contextlib import nullcontext
from typing import IO, BinaryIO, cast

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NoCluster, Refused, Unavailable
from peerdisco.client.runs.fenced_log import Interrupted
from peerdisco.client.steps.current import Attempt
from peerdisco.spec.reports import run_logs
from peerdisco.worker.left_files import FolderWatch, KeptFiles


def keep_files(
    cluster: Cluster,
    attempt: Attempt,
    watch: FolderWatch,
    names: Iterable[str],
    secrets: Iterable[str],
) -> KeptFiles:
    """Store the files with these paths in the run's folder, as far as the limits allow.

    Raises Interrupted if the cluster is unreachable.
    """
    try:
        with tempfile.TemporaryFile(dir=os.path.dirname(attempt.folder)) as archive:
            kept = watch.write_archive(archive, names, secrets)
            if kept.names:
                _upload(cluster, attempt.run, archive)
    except (NoCluster, Unavailable) as error:
        raise Interrupted(f"cannot store the run's files: {error}") from None
    except (Refused, OSError) as error:  # A quota or a full disk would stop every restart too.
        return KeptFiles(error=f"files are lost, because they cannot be stored: {error}")
    return kept


def _upload(cluster: Cluster, run: str, archive: IO[bytes]) -> None:
    def rewind() -> nullcontext[BinaryIO]:
        archive.seek(0)
        return nullcontext(cast("BinaryIO", archive))

    tag = run_logs.files_tag(run)
    blob = cluster.put_blob(rewind, owner=run, tag=tag)
    cluster.append(tag, [[blob.url]], owner=run, brief=True)
