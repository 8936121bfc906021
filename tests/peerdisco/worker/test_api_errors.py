"""The errors of real API clients: how they are classified, and what is stored of them."""

import dataclasses
import os
import pickle
import subprocess
import sys
from concurrent.futures import Future
from importlib.machinery import PathFinder
from pathlib import Path

import pytest

from peerdisco.worker.failure import as_data, last_line
from peerdisco.worker.items.results import ResultPickles
from peerdisco.worker.stored_errors import mask_credentials, without_credentials
from tests.peerdisco.worker import api_clients
from tests.peerdisco.worker.api_clients import KEY

QUICK = ("requests", "aiohttp", "urllib.request")


@pytest.mark.ci("requests")
@pytest.mark.parametrize(
    "client",
    [
        pytest.param(name, marks=() if name in QUICK else pytest.mark.slow)
        for name in api_clients.CLIENTS
    ],
)
def test_errors_are_classified_and_stored_without_the_key(client, tmp_path):
    folders = [] if client in QUICK else [str(Path(sys.prefix, "api-clients"))]
    if not PathFinder.find_spec(client.partition(".")[0], [*folders, *sys.path]):
        pytest.skip(f"needs {client}, which `make test-all` installs")
    # No proxy or credentials of the developer reach the client.
    variables = {"HOME": str(tmp_path), "PYTHONPATH": os.pathsep.join(folders)}
    command = [sys.executable, "-P", api_clients.__file__, client]
    ended = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert 0 == ended.returncode, ended.stderr[-1500:]


@dataclasses.dataclass(frozen=True, slots=True)
class Holder:
    held: object


@pytest.mark.ci
@pytest.mark.parametrize(
    "wrap",
    [
        lambda error: ExceptionGroup("several", [error]),
        lambda error: RuntimeError({"why": [Holder(error)]}),
        lambda error: RuntimeError(error.request.headers),
        lambda error: RuntimeError(dict(error.request.headers)),
        lambda error: RuntimeError(f"sent {dict(error.request.headers)}"),
    ],
)
def test_a_wrapped_or_returned_error_loses_its_key_too(wrap):
    httpx = pytest.importorskip("httpx")
    request = httpx.Request("GET", f"http://me:{KEY}@127.0.0.1/", headers={"x-api-key": KEY})
    error = wrap(httpx.ReadError("lost", request=request))
    error.cycle = [error]
    stored = ResultPickles().dumps({"error": error})
    assert KEY.encode() not in stored + as_data(error) + last_line(error).encode()
    assert type(error) is type(pickle.loads(stored)["error"])
    assert KEY == request.headers["x-api-key"]


@pytest.mark.ci
def test_other_errors_and_text_are_left_alone():
    error = KeyError({"key": "a", "token": "b"}, Holder("http://127.0.0.1/a@b?page=2"))
    error.cycle = error
    assert error is without_credentials(error)
    assert "/a?q=1&access_token=***&b" == mask_credentials("/a?q=1&access_token=abc&b")


@pytest.mark.ci
def test_an_error_keeps_a_future_that_it_prints():
    error = RuntimeError()
    error.last_attempt = Future()
    assert repr(error.last_attempt) == pickle.loads(ResultPickles().dumps(error)).last_attempt
