"""What of this installation is sent to hosts."""

import tarfile
from pathlib import Path

import pytest

from peerdisco.deploy.build import Build
from peerdisco.errors import PeerdiscoError


def test_an_extra_comes_with_its_programs_and_no_index_is_asked_for_peerdisco(
    tmp_path, monkeypatch
):
    pytest.importorskip("uv", reason="needs uv")
    build = Build(["packages"], tmp_path)
    with monkeypatch.context() as patch:  # compressing the real contents takes seconds
        patch.setattr(Path, "read_bytes", lambda _: b"")
        libraries = build.library_archive()
    with tarfile.open(libraries) as archive:
        assert archive.getmember("bin/uv").mode == 0o755
        assert not any(name.startswith("site/pytest") for name in archive.getnames())
    assert not any(one.startswith("peerdisco") for one in (*build.requirements, *build.pins))
    assert build.id != Build([], tmp_path).id
    assert "packages" in Build(None, tmp_path).extras


def test_an_extra_that_is_not_here_is_refused(tmp_path):
    with pytest.raises(PeerdiscoError, match="'arow' is not installed here"):
        Build(["arow"], tmp_path)
