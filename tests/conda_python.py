"""Our Python version from conda-forge, for test machines whose Debian has an older Python.

The files stay in `build/`, which `make clean` deletes. A test fails if micromamba is missing.
"""

import subprocess
import tempfile
from pathlib import Path

from peerdisco.jobpack import PYTHON

KEPT = Path(__file__).parents[1] / "build/pythons"
ARCHIVE = KEPT / f"python-{PYTHON}.tar.gz"


def make_archive():
    """Return a tar file in which Python is `python/bin/python3.X`, as in uv's downloads."""
    if not ARCHIVE.exists():
        KEPT.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=KEPT) as folder:
            package = f"python={PYTHON}.*=*_cp{PYTHON.replace('.', '')}"
            create = ["micromamba", "create", "-qy", "-p", f"{folder}/python", "-c", "conda-forge"]
            subprocess.run([*create, package], check=True, stdout=subprocess.DEVNULL)
            # uv refuses hard links, and the terminal descriptions have thousands of links.
            tar = ["tar", "--hard-dereference", "--exclude=terminfo", "-I", "gzip -1"]
            subprocess.run([*tar, "-cf", "part", "python"], check=True, cwd=folder)
            Path(folder, "part").rename(ARCHIVE)
    return ARCHIVE


def describe_download(url):
    """Return a list of downloads for uv, in which the archive at `url` is the only Python."""
    major, minor = map(int, PYTHON.split("."))
    about = {"name": "cpython", "arch": {"family": "x86_64", "variant": None}, "os": "linux"}
    about |= {"libc": "gnu", "major": major, "minor": minor, "patch": 0, "prerelease": ""}
    about |= {"url": url, "sha256": None, "variant": None}
    return {f"cpython-{PYTHON}.0-linux-x86_64-gnu": about}
