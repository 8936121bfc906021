"""Kinds of options that several commands share: invalid values are refused before anything runs."""

from __future__ import annotations

import math
import os
from pathlib import Path
from typing import Any

import click

from peerdisco_sim.run.schedule import DURATION_S_MAX

LEVELS = click.Choice(("DEBUG", "INFO", "WARNING", "ERROR"))


class _Seconds(click.FloatRange):
    """A range that `nan` is outside of; click lets it pass."""

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        seconds: float = super().convert(value, param, ctx)
        if math.isnan(seconds):
            self.fail(f"{value!r} is not a valid duration", param, ctx)
        return seconds


class _NewFile(click.Path):
    """A file that can be written in the end: hours of work may come before."""

    def convert(  # type: ignore[override]  # click cannot tell that `path_type` is Path
        self, value: str, param: click.Parameter | None, ctx: click.Context | None
    ) -> Path:
        path: Path = super().convert(value, param, ctx)  # type: ignore[assignment]  # likewise
        if not os.access(path.parent, os.W_OK):
            self.fail(f"{str(path.parent)!r} is not a writable directory", param, ctx)
        return path


class _Directory(click.Path):
    """A directory, which is made at once."""

    def convert(  # type: ignore[override]  # see above
        self, value: str, param: click.Parameter | None, ctx: click.Context | None
    ) -> Path:
        path: Path = super().convert(value, param, ctx)  # type: ignore[assignment]  # see above
        try:
            path.mkdir(parents=True, exist_ok=True)
        except OSError as error:
            self.fail(f"{str(path)!r} cannot be made: {error.strerror}", param, ctx)
        return path


DURATION = _Seconds(1.0, DURATION_S_MAX)
OUTPUT = _NewFile(path_type=Path, dir_okay=False, writable=True)
KEEP = _Directory(path_type=Path, file_okay=False, writable=True)
