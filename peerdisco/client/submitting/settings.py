"""What `Job.run` takes beside functions, checked, and in the form in which workers get it."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from importlib import import_module
from pathlib import Path, PurePosixPath
from typing import Any

from peerdisco.client.errors import BadJob

STREAMS = ("map_input_stream", "map_output_stream", "reduce_input_stream", "reduce_output_stream")

FILES_DIRECTORY = "lib"
"""Where tasks find the files that a job names, in their working directory."""

IDLE = {
    "map": ("combiner", "partition", "map_init", "map_reader", *STREAMS[:2]),
    "reduce": ("sort", "reduce_init", "reduce_reader", *STREAMS[2:]),
}
"""What does nothing in a job without that function."""


def checked_settings(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """The settings that are given, by name. Raises BadJob for a bad one."""
    checks: dict[str, Callable[[str, Any], Any]] = {
        **dict.fromkeys(STREAMS, checked_streams),
        "required_files": _files,
        "required_modules": _modules,
        "status_interval": _interval,
        "schemes": _schemes,
    }
    found = {
        name: check(name, arguments[name]) for name, check in checks.items() if arguments.get(name)
    }
    if arguments.get("profile"):
        found["profile"] = True
    return found


def idle_settings(arguments: Mapping[str, Any]) -> tuple[str, ...]:
    """A sentence about each parameter of a classic job that has no effect."""
    return tuple(
        f"{name} has no effect: the job has no {function} function"
        for function, names in IDLE.items()
        if arguments.get(function) is None
        for name in names
        if arguments.get(name)
    )


def checked_streams(name: str, streams: Any) -> tuple[Callable[..., Any], ...]:
    """A chain of streams; one function is a chain, too. Raises BadJob."""
    chain = streams if isinstance(streams, list | tuple) else (streams,)
    if not all(map(callable, chain)):
        raise BadJob(f"{name} must be a list of functions; got {streams!r:.100}")
    return tuple(chain)


def _files(name: str, files: Any) -> dict[str, bytes]:
    """Contents by their paths in the working directory of a task."""
    if isinstance(files, Mapping):
        for path, content in files.items():
            parts = PurePosixPath(path).parts if isinstance(path, str) else ()
            if not parts or parts[0] == "/" or ".." in parts or not isinstance(content, bytes):
                raise BadJob(f"{name} must map relative paths to bytes; got {path!r:.100}")
        return dict(files)
    try:
        paths = [
            Path(path) for path in ([files] if isinstance(files, str | os.PathLike) else files)
        ]
        found = {f"{FILES_DIRECTORY}/{path.name}": path.read_bytes() for path in paths}
    except TypeError:
        raise BadJob(f"{name} must be a list of files or a mapping; got {files!r:.100}") from None
    except OSError as error:
        raise BadJob(f"cannot read {error.filename}, one of {name}: {error.strerror}") from None
    if len(found) < len(set(paths)):
        raise BadJob(f"two of {name} have the same name: map paths to contents instead")
    return found


def _modules(name: str, modules: Any) -> tuple[str, ...]:
    names = [modules] if isinstance(modules, str) else list(modules)
    if not all(isinstance(module, str) for module in names):
        raise BadJob(f"{name} must be a list of names of modules; got {modules!r:.100}")
    for module in names:
        try:
            import_module(module)
        except Exception as error:
            raise BadJob(f"cannot import {module}, one of {name}: {error}") from error
    return tuple(names)


def _schemes(name: str, schemes: Any) -> dict[str, Callable[..., Any]]:
    if not isinstance(schemes, Mapping) or not all(map(callable, schemes.values())):
        raise BadJob(f"{name} must map schemes of URLs to functions; got {schemes!r:.100}")
    return dict(schemes)


def _interval(name: str, count: Any) -> int:
    if not isinstance(count, int) or isinstance(count, bool) or count < 0:
        raise BadJob(f"{name} must be a number of entries; got {count!r:.100}")
    return count
