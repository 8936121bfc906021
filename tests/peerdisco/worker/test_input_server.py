"""The server on loopback from which a foreign worker reads its inputs."""

import http.client
import threading
import tracemalloc
from urllib.request import Request, urlopen

import pytest

from peerdisco.worker.foreign.input_server import serving
from tests.peerdisco.users import NOBODY, connecting_as, needs_root

pytestmark = pytest.mark.ci

SIZE = 64 << 20


@pytest.fixture
def server(tmp_path):
    with (tmp_path / "0").open("wb") as file:
        file.truncate(SIZE)
    with serving(tmp_path) as server:
        yield server


def test_a_large_range_is_never_in_memory_as_a_whole(server):
    tracemalloc.start()
    try:
        request = Request(f"{server.address}0", headers={"Range": "bytes=1-"})
        with urlopen(request) as answer:
            size = 0
            while piece := answer.read(1 << 16):
                size += len(piece)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert size == SIZE - 1
    assert peak < SIZE / 8


def test_a_worker_that_stops_reading_leaves_no_traceback_in_the_jobs_events(tmp_path, capfd):
    with (tmp_path / "0").open("wb") as file:
        file.truncate(SIZE)
    with serving(tmp_path) as server, urlopen(f"{server.address}0") as answer:
        assert answer.read(1) == b"\0"
    for thread in threading.enumerate():
        if "process_request_thread" in thread.name:
            thread.join()
    assert capfd.readouterr().err == ""


@needs_root
def test_other_users_of_the_machine_read_nothing_even_if_they_know_the_url(server):
    """Command lines of workers may have it, which all users see."""
    with connecting_as(NOBODY):
        client = http.client.HTTPConnection("127.0.0.1", server.port, timeout=10)
        client.connect()
    client.request("GET", f"{server.prefix}0")
    with pytest.raises((ConnectionError, http.client.HTTPException)):
        client.getresponse()
    client.close()


def test_the_first_range_of_an_empty_input_is_no_error(tmp_path):
    (tmp_path / "0").touch()
    with serving(tmp_path) as server:
        request = Request(f"{server.address}0", headers={"Range": "bytes=0-1023"})
        with urlopen(request) as response:
            assert (200, b"") == (response.status, response.read())
