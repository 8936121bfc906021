"""The job pack around a worker in another language."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

from peerdisco.client.errors import BadJob
from peerdisco.client.names import owner
from peerdisco.foreign.packs import BadDiscoPack, build_disco, parse_disco


def worker_pack(
    program: str | Path,
    stages: Mapping[str, str],
    files: Iterable[str | Path],
    environment: Mapping[str, str],
) -> bytes:
    """One of Disco's job packs with a program and the files that it needs. Raises BadJob."""
    paths = [Path(program), *map(Path, files)]
    jobdict = {
        "prefix": "job",
        "owner": owner(),
        "worker": f"./{paths[0].name}",
        "pipeline": [[name, grouping, False] for name, grouping in stages.items()],
        "inputs": [],
    }
    try:
        contents = {path.name: path.read_bytes() for path in paths}
        pack = build_disco(jobdict, contents, environment)
        parse_disco(pack)
    except OSError as error:
        raise BadJob(f"cannot read {error.filename}: {error.strerror}") from None
    except BadDiscoPack as error:
        raise BadJob(str(error)) from None
    if len(contents) < len(set(paths)):
        raise BadJob("two files of the worker have the same name")
    return pack
