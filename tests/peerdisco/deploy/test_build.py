"""What of this installation is sent to hosts."""

import tarfile
from pathlib import Path

import pytest

from peerdisco.deploy.build import Build
from peerdisco.errors import PeerdiscoError
from tests.wheels import Wheels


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


@pytest.mark.quick
def test_an_extra_that_is_not_here_is_refused(tmp_path):
    with pytest.raises(PeerdiscoError, match="'arow' is not installed here"):
        Build(["arow"], tmp_path)


@pytest.mark.quick
def test_fetched_wheels_match_the_python_and_platform_of_the_host(tmp_path, monkeypatch):
    index = Wheels(tmp_path)
    for name, value in index.variables.items():
        monkeypatch.setenv(name, value)
    index.add("outer", "1.0", requires=["peerdisco", "inner; python_version == '3.14'"])
    for glibc in (17, 39):
        tag = f"cp314-cp314-manylinux_2_{glibc}_aarch64"
        index.add("inner", f"{glibc}.0", tag=tag)
    build = Build([], tmp_path, ["outer"])
    with tarfile.open(build.fetched_archive(["outer"], "3.14", "linux aarch64 glibc 2.36")) as sent:
        listed = {name for name in sent.getnames() if name.endswith("/METADATA")}
    assert listed == {f"site/{one}.dist-info/METADATA" for one in ("outer-1.0", "inner-17.0")}
    with pytest.raises(PeerdiscoError, match="inner"):
        build.fetched_archive(["outer"], "3.14", "linux x86_64 glibc 2.36")


def test_the_extras_of_a_library_are_sent_too(tmp_path):
    pytest.importorskip("psycopg")
    pytest.importorskip("psycopg_binary")
    names = {pin.partition("==")[0] for pin in Build(["postgres"], tmp_path).pins}
    assert {"psycopg", "psycopg-binary", "duckdb"} <= names
    assert "pytest" not in names
