"""Checks out earlier releases of peerdisco, so that benchmarks can compare them with this one."""

from __future__ import annotations

import runpy
import subprocess
from pathlib import Path

SOURCES = (".", "common", "gossip", "dht_storage", "election", "webui")


def check_out(commit: str, parent: Path) -> list[Path]:
    """Extract and build a commit in a folder below `parent`, and return its import paths.

    Return an empty list if the commit is not in this checkout's git history.
    """
    try:
        archive = subprocess.check_output(["git", "archive", commit], cwd=Path(__file__).parents[2])
    except (OSError, subprocess.CalledProcessError):
        print(f"skipping {commit}, which is not in this checkout's git history", flush=True)
        return []
    folder = parent / commit
    folder.mkdir()
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    native = folder / "peerdisco/native"
    build = runpy.run_path(str(native / "build.py"))
    if failure := build["compile_loops"](native, native / build["LIBRARY"]):
        print(f"{commit} runs without its compiled module: {failure}", flush=True)
    return [folder / source for source in SOURCES]
