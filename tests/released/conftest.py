"""The sources of earlier releases, shared by all tests of a run."""

import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from tests.released.nodes import RELEASES, NoHistory, take_out


@pytest.fixture(scope="session")
def source_of(tmp_path_factory, worker_id):
    """Returns the folder with the source of a release, such as "0.5.0". Tests must not change it.

    Each release is extracted once, so that Python also compiles it only once. The test is skipped
    if this checkout lacks the release.
    """
    root = tmp_path_factory.getbasetemp()
    if worker_id != "master":
        root = root.parent  # All workers of xdist share this folder.

    def source_of(version):
        source = root / f"release-{version}"
        if not source.exists():
            with tempfile.TemporaryDirectory(dir=root) as scratch:
                try:
                    extracted = take_out(RELEASES[version].commit, Path(scratch, "source"))
                except NoHistory as reason:
                    pytest.skip(str(reason))
                with suppress(OSError):  # Another worker may have been faster.
                    extracted.rename(source)
        return source

    return source_of
