"""The conformance tests of fsspec for copy, move, get and put, on `ddfs://`."""

import pytest
from fsspec.tests import abstract

from peerdisco.client.filesystem import DDFSFileSystem

pytestmark = pytest.mark.slow


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, servers):
        made = DDFSFileSystem(peer=servers.addresses[0], skip_instance_cache=True)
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


class TestCopy(Fixtures, abstract.AbstractCopyTests):
    pass


class TestGet(Fixtures, abstract.AbstractGetTests):
    pass


class TestPut(Fixtures, abstract.AbstractPutTests):
    pass


class TestPipe(Fixtures, abstract.AbstractPipeTests):
    pass


class TestOpen(Fixtures, abstract.AbstractOpenTests):
    pass
