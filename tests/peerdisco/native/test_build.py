"""Peerdisco can be installed with and without a C compiler, and says which it was."""

import json
import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from peerdisco.host.own_build import own_build
from peerdisco.native import build

ROOT = Path(__file__).parents[3]


@pytest.fixture
def checkout(tmp_path):
    """What an installation needs of the source."""
    copy = tmp_path / "checkout"
    ignored = shutil.ignore_patterns(".*", "tests", "docs", "__pycache__", "*.so", "missing.txt")
    shutil.copytree(ROOT, copy, ignore=ignored)
    return copy


def install(checkout, **environment):
    """Build a wheel and unpack it; its name and what `peerdisco version` prints."""
    command = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", "wheels"]
    environment = {**os.environ, **environment}
    subprocess.run(command, cwd=checkout, env=environment, check=True, capture_output=True)
    (wheel,) = (checkout / "wheels").glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(checkout.parent / "installed")
    version = subprocess.run(
        [sys.executable, "-m", "peerdisco", "version", "--json"],
        cwd=checkout.parent / "installed",
        check=True,
        capture_output=True,
    )
    return wheel.name, json.loads(version.stdout)


@pytest.mark.slow
def test_with_a_compiler_the_wheel_is_for_one_platform_and_all_releases_of_python(checkout):
    name, about = install(checkout)
    assert "" == about["native_missing"]
    assert own_build() == about["build"]
    assert "-cp314-abi3-" in name
    assert not name.endswith("-any.whl")


@pytest.mark.slow
def test_without_a_compiler_the_installation_succeeds_and_says_why(checkout):
    name, about = install(checkout, CC="false")
    assert about["native_missing"].startswith("false failed. Install a C compiler")
    assert own_build() == about["build"]
    assert name.endswith("-py3-none-any.whl")


@pytest.mark.quick
def test_a_failure_leaves_what_another_python_has_compiled_in_the_same_checkout(
    tmp_path, monkeypatch
):
    folder = tmp_path / build.FOLDER
    shutil.copytree(ROOT / build.FOLDER, folder)
    library = folder / build.LIBRARY
    library.write_bytes(b"compiled")
    monkeypatch.setenv("CC", "false")
    data = {"artifacts": []}
    build.NativeBuild(str(tmp_path), {}, None, None, "", "wheel").initialize("editable", data)
    assert b"compiled" == library.read_bytes()
    assert [f"{build.FOLDER}/{build.REASON}"] == data["artifacts"]


def test_the_compiler_has_nothing_to_warn_about(tmp_path, monkeypatch):
    monkeypatch.setattr(build, "FLAGS", (*build.FLAGS, "-Werror"))
    assert "" == build.compile_loops(ROOT / build.FOLDER, tmp_path / "loops.so")
