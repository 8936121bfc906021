"""Option types shared by several commands; they reject invalid values before anything runs."""

import math
import os
from pathlib import Path
from typing import Any

import click

from peerdisco_sim.run.schedule import DURATION_S_MAX

LEVELS = click.Choice(("DEBUG", "INFO", "WARNING", "ERROR"))


class _Seconds(click.FloatRange):
    """A float range that also rejects `nan`, which `click.FloatRange` accepts."""

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        seconds: float = super().convert(value, param, ctx)
        if math.isnan(seconds):
            self.fail(f"{value!r} is not a valid duration", param, ctx)
        return seconds


class _NewFile(click.Path):
    """An output file option that is checked immediately, because it may be written hours later."""

    def convert(  # type: ignore[override]  # click cannot tell that `path_type` is Path
        self, value: str, param: click.Parameter | None, ctx: click.Context | None
    ) -> Path:
        path: Path = super().convert(value, param, ctx)  # type: ignore[assignment]  # click cannot tell that `path_type` is Path
        if not os.access(path.parent, os.W_OK):
            self.fail(f"{str(path.parent)!r} is not a writable directory", param, ctx)
        return path


class _Directory(click.Path):
    """A directory option that creates the directory while the arguments are parsed."""

    def convert(  # type: ignore[override]  # click cannot tell that `path_type` is Path
        self, value: str, param: click.Parameter | None, ctx: click.Context | None
    ) -> Path:
        path: Path = super().convert(value, param, ctx)  # type: ignore[assignment]  # click cannot tell that `path_type` is Path
        try:
            path.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            self.fail(f"{str(path)!r} cannot be made: {error.strerror}", param, ctx)
        return path


DURATION = _Seconds(1.0, DURATION_S_MAX)
OUTPUT = _NewFile(path_type=Path, dir_okay=False, writable=True)
KEEP = _Directory(path_type=Path, file_okay=False, writable=True)
