"""Azurite, Microsoft's emulator of Azure's Blob Storage, on loopback."""

import base64
import os
import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

from peerdisco.host.free_ports import free_ports

PROGRAM = Path(sys.prefix, "azurite/node_modules/.bin/azurite-blob")
"""Where `make test-all` installs it."""
ACCOUNT, KEY = "tests", base64.b64encode(b"not-a-secret").decode()
START_S_MAX = 60


@contextmanager
def azurite(folder):
    """Its connection string."""
    [port] = free_ports("127.0.0.1", 1)
    environment = {"PATH": os.environ["PATH"], "AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"}
    command = [PROGRAM, "--silent", "--disableTelemetry", "--skipApiVersionCheck"]
    command += ["--inMemoryPersistence", "--blobHost", "127.0.0.1", "--blobPort", str(port)]
    with subprocess.Popen(
        command, env=environment, cwd=folder, stdout=subprocess.DEVNULL
    ) as server:
        try:
            deadline = time.monotonic() + START_S_MAX
            while not _listens(port):
                assert server.poll() is None
                assert time.monotonic() < deadline
                time.sleep(0.1)
            yield (
                f"DefaultEndpointsProtocol=http;AccountName={ACCOUNT};AccountKey={KEY};"
                f"BlobEndpoint=http://127.0.0.1:{port}/{ACCOUNT};"
            )
        finally:
            server.kill()


def _listens(port):
    with socket.socket() as probe:
        return not probe.connect_ex(("127.0.0.1", port))
