"""Connections with TLS. A mistake in the setup is not retried like an outage."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from peerdisco import BadQuery
from tests.peerdisco.dataset.databases.inline import read, rows_of, write
from tests.postgres import IS_INSTALLED, MISSING, postgres

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def url_of():
    """A function that returns the URL of a TLS server, given a host name and a root certificate."""
    if not (IS_INSTALLED and shutil.which("openssl")):
        pytest.skip(f"{MISSING}, and openssl")
    with tempfile.TemporaryDirectory(prefix="peerdisco-tls-") as temporary:
        folder = Path(temporary)
        for name in ("server", "other"):
            command = (
                "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost "
                f"-keyout {name}.key -out {name}.crt"
            )
            subprocess.run(command.split(), cwd=folder, capture_output=True, check=True)
        key = folder / "server.key"
        key.chmod(0o600)
        for path in (folder, key, folder / "server.crt") if os.getuid() == 0 else ():
            shutil.chown(path, "nobody")
        with postgres(ssl="on", ssl_cert_file=folder / "server.crt", ssl_key_file=key) as server:
            yield (
                lambda host, root: (
                    f"{server.url.replace('127.0.0.1', host)}?hostaddr=127.0.0.1"
                    f"&sslmode=verify-full&sslrootcert={folder / root}.crt"
                )
            )


def test_rows_cross_a_verified_connection(url_of, monkeypatch):
    monkeypatch.setenv("SHOP", url_of("localhost", "server"))
    write(read("select repeat('x', n) as value from generate_series(1, 3000) n"))
    assert [3000 * 3001 // 2] == rows_of(read("select sum(length(value)) as value from t"))


@pytest.mark.parametrize(
    ("host", "root", "message"),
    [
        ("127.0.0.1", "server", "does not match host name"),
        ("localhost", "other", "certificate verify failed"),
        ("localhost", "missing", "root certificate file"),
    ],
)
def test_a_certificate_that_cannot_be_verified_is_refused(url_of, monkeypatch, host, root, message):
    monkeypatch.setenv("SHOP", url_of(host, root))
    with pytest.raises(BadQuery, match=message):
        read("select 1")


def test_a_server_without_tls_is_refused_if_tls_is_required(database, monkeypatch):
    monkeypatch.setenv("SHOP", f"{database.url}?sslmode=require")
    with pytest.raises(BadQuery, match="does not support SSL"):
        read("select 1")
