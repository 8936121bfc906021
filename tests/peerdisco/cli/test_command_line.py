"""Other users see the arguments of a command in `ps`: no secret may be among them."""

import os
import socket
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets go of arguments")

CLIENT = f"pdc1.{'a' * 24}.S3CRET"


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        (["ddfs", "get", "logs", "--token", "S3CRET"], "ddfs get logs --token ******"),
        (["ddfs", "get", "logs", "--token=S3CRET"], "ddfs get logs --token=******"),
        (["ddfs", "get", "logs", "-tS3CRET"], "ddfs get logs -t******"),
        (["ddfs", "get", "tag://:S3CRET@h/logs"], "ddfs get tag://*******@h/logs"),
        (["ddfs", "chtok", "logs", "S3CRET"], "ddfs chtok logs ******"),
        (["status", "--peer", f"{CLIENT}@{{address}}"], "status --peer *****"),
    ],
)
def test_a_running_command_shows_no_secret(words, shown):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        command = subprocess.Popen(
            [sys.executable, "-m", "peerdisco", *(word.format(address=address) for word in words)],
            env={**os.environ, "PEERDISCO": address},
            stderr=subprocess.DEVNULL,
        )
        try:
            silent.settimeout(60)
            with silent.accept()[0]:
                seen = ["ps", "-ww", "-o", "args=", "-p", str(command.pid)]
                arguments = subprocess.run(seen, capture_output=True, check=True, text=True).stdout
        finally:
            command.kill()
            command.wait()
    assert "S3CRET" not in arguments
    assert f"-m peerdisco {shown}" in arguments
