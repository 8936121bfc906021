"""Resolves the output locations that a foreign worker reports, and opens them.

Nothing is read before the worker is done: it may name a file that it still writes, as in Disco.
"""

import os
import stat
from contextlib import nullcontext
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from typing import Any
from urllib.parse import unquote, unquote_to_bytes, urlsplit
from urllib.request import getproxies_environment

from peerdisco.worker.foreign.user import WorkerUser
from peerdisco_common.urls import DISCO, FILE, RAW, WEB
from peerdisco_common.web import open_web

FETCH_S = 60.0
"""Read timeout for an output on another host."""


@dataclass(frozen=True, slots=True)
class OutputLocations:
    """Resolves the locations that one worker gives for its outputs.

    Attributes:
        data: The task's directory, with `inputs/`.
        home: The worker's directory, below it.
        host: The name of the node, as the worker knows it.
        master: `HOST:PORT` of Disco's REST.
        inputs: The base URL of the served inputs.
        user: Who runs the worker, if not the user of this process.
    """

    data: Path
    home: Path
    host: str
    master: str
    inputs: str
    user: WorkerUser | None = None

    def find(self, location: str) -> Path | str:
        """Resolve an output location to a local path or a URL.

        Raises ValueError if it is invalid.
        """
        own = f"{DISCO}{self.host}/disco/"
        if location.startswith(own):
            return self.data / unquote(location.removeprefix(own))
        if location.startswith(self.inputs):
            return self.data / "inputs" / location.removeprefix(self.inputs)
        if location.startswith(FILE):
            return Path(unquote(urlsplit(location).path))
        if location.startswith(DISCO):  # any node serves blobs and the outputs of other jobs
            return f"http://{self.master}{urlsplit(location).path}"
        if location.startswith((*WEB, RAW)):
            return location
        if "://" in location:
            raise ValueError(
                f"outputs at {location:.200} cannot be read here; name a file, or a URL that "
                "begins with disco://, http://, https:// or raw://"
            )
        if location.startswith("/"):
            raise ValueError(
                f"{location:.200} is an absolute path; make it relative to your directory"
            )
        return self.home / location

    def open(self, location: str) -> Any:
        """Open an output location as a binary file.

        Raises ValueError, OSError and HTTPException.
        """
        place = self.find(location)
        if isinstance(place, str):
            if place.startswith(RAW):
                return BytesIO(unquote_to_bytes(place.removeprefix(RAW)))
            with self.user.connecting() if self.user else nullcontext():
                # The URL may be a node's or the worker's own, which `all_proxy` cannot reach.
                return open_web(place, FETCH_S, getproxies_environment() | {"all": ""})
        real = Path(os.path.realpath(place))
        if real.is_relative_to(self.data.resolve()) and os.path.isfile(real):
            # The worker may swap the file for a pipe, or for a link to a file that it may not read.
            descriptor = os.open(real, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
            status = os.fstat(descriptor)
            is_own = self.user is None or self.user.user == status.st_uid
            if is_own and stat.S_ISREG(status.st_mode):
                return os.fdopen(descriptor, "rb")
            os.close(descriptor)
        raise ValueError(f"{location:.200} is not a file in the worker's directory")
