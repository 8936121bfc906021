"""Disco's `unittest` helpers for testing jobs, with a web server that provides the inputs.

class Counting(TestCase):
    def serve(self, path):
        return path * 3

    def runTest(self):
        self.job = CountJob().run(input=self.test_server.urls(["a", "b"]))
        self.assertResults(self.job, [("aaa", 1), ("bbb", 1)])
"""

import unittest
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import zip_longest
from threading import Thread
from typing import Any, Self
from unittest import SkipTest

from peerdisco.disco.compat import str_to_bytes
from peerdisco.disco.core import Disco, result_iterator
from peerdisco.disco.ddfs import DDFS
from peerdisco.disco.error import CommError
from peerdisco.disco.job import Job
from peerdisco.disco.settings import DiscoSettings
from peerdisco.disco.util import iterify
from peerdisco.disco.worker.pipeline.worker import Worker


class FailedReply(Exception):
    """Raised by `serve` to respond with an error."""


class TestCase(unittest.TestCase):
    """A test of jobs. `serve(path)` returns the body of the test server's response."""

    settings = DiscoSettings()
    job: Any
    test_server: TestServer

    @property
    def ddfs(self) -> DDFS:
        return DDFS(settings=self.settings)

    @property
    def disco(self) -> Disco:
        return Disco(settings=self.settings)

    @property
    def nodes(self) -> dict[str, int]:
        """How many tasks each node runs at once."""
        nodes = self.disco.nodeinfo().items()
        return {name: node["max_workers"] for name, node in nodes if not node["blacklisted"]}

    @property
    def num_workers(self) -> int:
        """How many tasks the cluster runs at once."""
        return sum(self.nodes.values())

    @property
    def test_server_address(self) -> tuple[str, int]:
        return str(self.settings["DISCO_TEST_HOST"]), int(self.settings["DISCO_TEST_PORT"])

    def setUp(self) -> None:
        """Start the test server, if the test defines `serve`."""
        if hasattr(self, "serve"):
            self.test_server = TestServer.create(self.test_server_address, self.serve)
            self.test_server.start()

    def tearDown(self) -> None:
        """Stop the server and purge the job."""
        if hasattr(self, "serve"):
            self.test_server.stop()
        if hasattr(self, "job") and self.settings["DISCO_TEST_PURGE"]:
            self.job.purge()

    def results(self, job: Job, **arguments: Any) -> Iterator[Any]:
        """Wait for a job, and return an iterator over its result records."""
        return result_iterator(job.wait(), **arguments)

    def assertResults(self, job: Job, answers: Iterable[Any]) -> None:  # noqa: N802
        """Assert that the job's records equal `answers`, in order."""
        self.assertAllEqual(self.results(job), answers)

    def assertAllEqual(self, results: Iterable[Any], answers: Iterable[Any]) -> None:  # noqa: N802
        """Assert that two iterables have the same elements in the same order."""
        for result, answer in zip_longest(results, answers):
            self.assertEqual(result, answer)  # noqa: PT009 - unittest runs these

    def assertCommErrorCode(self, code: int, function: Callable[[], Any]) -> None:  # noqa: N802
        """Assert that the function raises CommError with this HTTP status."""
        with self.assertRaises(CommError) as raised:  # noqa: PT027 - unittest runs these
            function()
        self.assertEqual(code, raised.exception.code)  # noqa: PT009 - unittest runs these

    # Older names, which Python has dropped.
    assertEquals = unittest.TestCase.assertEqual  # noqa: N815
    assertNotEquals = unittest.TestCase.assertNotEqual  # noqa: N815
    assert_ = unittest.TestCase.assertTrue


class TestJob(Job):
    """A job that is profiled if DISCO_TEST_PROFILE is set."""

    @property
    def profile(self) -> bool:
        return bool(self.settings["DISCO_TEST_PROFILE"])


class TestPipe(TestJob):
    """A `TestJob` that runs a pipeline."""

    Worker = Worker


class TestRunner(unittest.TextTestRunner):
    """Runs tests by their names."""

    def __init__(self, settings: DiscoSettings) -> None:
        super().__init__(verbosity=1 + (settings["DISCO_DEBUG"] != "off"))
        self._settings = settings

    def run(self, *names: str) -> Any:  # type: ignore[override]  # Disco's way
        """Run the tests with these names."""
        TestCase.settings = self._settings
        return super().run(unittest.defaultTestLoader.loadTestsFromNames(names))


class TestServer(ThreadingHTTPServer):
    """An HTTP server that calls a function with each request's path, and returns its result."""

    allow_reuse_address = True
    daemon_threads = True

    @property
    def address(self) -> str:
        return f"http://{self.server_address[0]!s}:{self.server_address[1]}"

    @classmethod
    def create(cls, address: tuple[str, int], serve: Callable[[str], Any]) -> Self:
        return cls(address, partial(_Handler, serve))

    def start(self) -> None:
        """Serve requests in a background thread."""
        self._thread = Thread(target=self.serve_forever)
        self._thread.start()

    def stop(self) -> None:
        """Stop serving, and close the port."""
        self.shutdown()
        self._thread.join()
        self.server_close()

    def urls(self, inputs: Iterable[Any]) -> list[list[str]]:
        """Return the server's URLs for paths; a nested list of paths stands for replicas."""
        return [[f"{self.address}/{path}" for path in iterify(entry)] for entry in inputs]


class _Handler(BaseHTTPRequestHandler):
    def __init__(self, serve: Callable[[str], Any], *arguments: Any) -> None:
        self._serve = serve
        super().__init__(*arguments)

    def do_GET(self) -> None:
        try:
            content = self._serve(self.path.strip("/"))
        except FailedReply as failure:
            self.send_error(500, str(failure))
            return
        data = str_to_bytes(content if isinstance(content, str | bytes) else "")
        self.send_response(200)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_: Any) -> None:
        """Keep the request log out of the test output."""


__all__ = [
    "FailedReply",
    "SkipTest",
    "TestCase",
    "TestJob",
    "TestPipe",
    "TestRunner",
    "TestServer",
]
