"""Writes the running peerdisco to standard output, as an executable zip archive.

See `installer.py`.

A node runs this module in a separate process, with a temporary folder as the argument.
"""

import json
import platform
import sys
import zipfile
from pathlib import Path
from typing import IO

from peerdisco.deploy.build import Build
from peerdisco.errors import PeerdiscoError
from peerdisco.host.environments.interpreters import PLACES
from peerdisco.host.hardware.own_platform import own_platform
from peerdisco.jobpack import PYTHON


def pack(build: Build, file: IO[bytes]) -> None:
    """Write a build as a zip archive that Python can execute.

    The archive's members are already compressed.
    """
    has_libraries = build.fits(PYTHON, " ".join(own_platform().split()[:2]))
    about = {
        "id": build.id,
        "python": PYTHON,
        "places": PLACES,
        "fits": [PYTHON, sys.platform, platform.machine()] if has_libraries else None,
        "requirements": build.requirements,
        "pins": build.pins,
        "modules": build.modules,
    }
    here = Path(__file__).parent
    with zipfile.ZipFile(file, "w", strict_timestamps=False) as archive:
        archive.writestr("build.json", json.dumps(about))
        archive.write(here / "installer.py", "__main__.py")
        archive.write(here / "agent.py", "peerdisco/deploy/agent.py")
        for package in ("peerdisco", "peerdisco/deploy"):
            archive.writestr(f"{package}/__init__.py", "")
        archive.write(build.own_archive(), "own")
        if has_libraries:
            archive.write(build.library_archive(), "libraries")


if __name__ == "__main__":
    try:
        pack(Build(None, Path(sys.argv[1])), sys.stdout.buffer)
    except (PeerdiscoError, OSError) as error:
        sys.exit(str(error))
