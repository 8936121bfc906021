"""Connects an embedded node's process to the program that has started it.

Their socket carries lines of JSON. The node sends its address or its error. The program sends its
environment variables before each job, and null to stop the node.
"""

import asyncio
import json
import os
import socket
import time
from contextlib import suppress

from peerdisco.host.program_directory import ProgramDirectory

WATCH_INTERVAL_S = 0.1
READ_BYTES = 1 << 16


class ProgramLink:
    """The node's connection to its program.

    Attributes:
        is_exiting: Whether the program has asked the node to stop.
        wake: Is set at that request. The node may also set it.
    """

    def __init__(self, control: socket.socket, process: int) -> None:
        self.process = process
        self.is_exiting = False
        self.wake = asyncio.Event()
        self._control = control
        self._unfinished = b""
        self._environment: dict[str, str] = {}
        self._has_hung_up = False

    def tell(self, value: object) -> None:
        with suppress(OSError):
            self._control.sendall(f"{json.dumps(value)}\n".encode())

    def receive(self) -> dict[str, str]:
        """Read all that the program has sent so far, and return its environment variables."""
        with suppress(BlockingIOError):
            with suppress(ConnectionError):
                while data := self._control.recv(READ_BYTES, socket.MSG_DONTWAIT):
                    *lines, self._unfinished = (self._unfinished + data).split(b"\n")
                    for line in lines:
                        self._handle(line)
            self._has_hung_up = True
            asyncio.get_running_loop().remove_reader(self._control)
        return self._environment

    def _handle(self, line: bytes) -> None:
        with suppress(ValueError):  # The line is empty, or an interrupt has cut it short.
            if (environment := json.loads(line)) is None:
                self.is_exiting = True
                self.wake.set()
            else:
                self._environment = environment
                os.environ.update(environment)  # Installers and proxies read them here.

    def exit_with(self, directory: ProgramDirectory) -> None:
        """Wait until the program is gone, and then end this process at once.

        The socket alone would not show that, because the program's forked children keep it open.
        """
        while os.getppid() == self.process and not self._has_hung_up:
            time.sleep(WATCH_INTERVAL_S)
        directory.remove()
        os._exit(0)
