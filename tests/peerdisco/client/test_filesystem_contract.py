"""The conformance tests of fsspec for copy, move, get and put, on `ddfs://`."""

from functools import wraps

import pytest
from fsspec.tests import abstract
from fsspec.tests.abstract.common import GLOB_EDGE_CASES_TESTS as GLOBS

from peerdisco.client.filesystem import DDFSFileSystem


def with_some_globs(test, first):
    """Copy, get and put expand patterns alike, so each takes other ones of fsspec's."""

    @pytest.mark.parametrize(GLOBS["argnames"], GLOBS["argvalues"][first::6])
    @wraps(test, updated=())
    def shorter(self, **arguments):
        test(self, **arguments)

    return shorter


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, addresses):
        made = DDFSFileSystem(peer=addresses[0], skip_instance_cache=True)
        yield made
        made.ddfs.cluster.session.close()

    @pytest.fixture
    def fs_path(self):
        return "folder"

    @pytest.fixture
    def fs_join(self):
        return lambda *parts: "/".join(parts)

    @pytest.fixture
    def supports_empty_directories(self):
        return False


@pytest.mark.slow
class TestCopy(Fixtures, abstract.AbstractCopyTests):
    test_copy_glob_edge_cases = with_some_globs(
        abstract.AbstractCopyTests.test_copy_glob_edge_cases, 0
    )


@pytest.mark.slow
class TestGet(Fixtures, abstract.AbstractGetTests):
    test_get_glob_edge_cases = with_some_globs(
        abstract.AbstractGetTests.test_get_glob_edge_cases, 5
    )


@pytest.mark.slow
@pytest.mark.ci
class TestPut(Fixtures, abstract.AbstractPutTests):
    test_put_glob_edge_cases = with_some_globs(
        abstract.AbstractPutTests.test_put_glob_edge_cases, 3
    )


@pytest.mark.ci
class TestPipe(Fixtures, abstract.AbstractPipeTests):
    pass


@pytest.mark.ci
class TestOpen(Fixtures, abstract.AbstractOpenTests):
    pass
