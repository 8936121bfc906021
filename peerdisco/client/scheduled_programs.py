"""Uploads the program of a schedule, together with the wheels of its packages."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import PeerdiscoError
from peerdisco.client.names import input_tag, unique_job_name
from peerdisco.client.runs.run import pack_program


def upload_program(
    cluster: Cluster,
    schedule: str,
    program: Path,
    arguments: Sequence[str],
    files: Iterable[str | Path],
    options: Mapping[str, Any],
    store: Callable[[str], None],
) -> None:
    """Upload a job pack, and pass its blob ID to `store`, which adds the schedule."""
    name = unique_job_name(schedule)
    pack, packages = pack_program(cluster, name, program, arguments, files, options)
    packages.submit(pack, lambda complete: store(cluster.put_blob(complete).id))
    if packages.lock:  # The schedule's own tag now lists the wheels.
        with suppress(PeerdiscoError):
            cluster.delete_tag(input_tag(name), now=True)
