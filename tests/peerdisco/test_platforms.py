"""Features that a platform lacks are refused by name."""

import os
import subprocess
import sys

import pytest

from peerdisco.errors import ConfigurationError
from peerdisco.host import command_line
from peerdisco.node.startup.platforms import require_node_platform

pytestmark = pytest.mark.ci


@pytest.mark.parametrize("platform", ["linux", "darwin"])
def test_a_node_runs_on_linux_and_macos(platform, monkeypatch):
    monkeypatch.setattr(sys, "platform", platform)
    require_node_platform("a node")


def test_elsewhere_the_feature_is_refused_by_name(monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")
    with pytest.raises(ConfigurationError, match="an embedded node needs Linux or macOS"):
        require_node_platform("an embedded node")


def test_a_32_bit_python_is_refused(monkeypatch):
    monkeypatch.setattr(sys, "maxsize", 2**31 - 1)
    with pytest.raises(ConfigurationError, match="a node needs a 64-bit Python"):
        require_node_platform("a node")


def test_a_short_process_status_does_not_stop_a_command(monkeypatch):
    """QEMU 7.2 reports only 44 fields when it emulates another architecture."""
    status = "1 (python) R" + " 0" * 41
    monkeypatch.setattr(command_line.Path, "read_text", lambda *_: status)
    assert command_line.hide_secrets("secret") is None


def test_an_outdated_library_is_reported_before_its_import(tmp_path):
    """Another package may have installed an old one, whose import would only fail."""
    outdated = tmp_path / "aiohttp-3.13.5.dist-info"
    outdated.mkdir()
    (outdated / "METADATA").write_text("Metadata-Version: 2.1\nName: aiohttp\nVersion: 3.13.5\n")
    done = subprocess.run(
        [sys.executable, "-m", "peerdisco", "--data", str(tmp_path / "data")],
        env={**os.environ, "PYTHONPATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert 78 == done.returncode
    assert "a node needs aiohttp 3.14.4 or later; " in done.stderr
    assert not (tmp_path / "data").exists()


AS_ON_A_MAC = """
import sys, types
if {"peerdisco.worker", "peerdisco.node.startup.embedded_process"} & set(sys.orig_argv):
    from peerdisco.worker.process import task
    task.sys = types.SimpleNamespace(**vars(sys) | {"platform": "darwin"})
"""


@pytest.mark.slow
@pytest.mark.parametrize(("options", "count"), [("memory='200M'", 1), ("", 0)])
def test_a_mac_warns_once_that_it_does_not_enforce_a_memory_limit(tmp_path, options, count):
    (tmp_path / "sitecustomize.py").write_text(AS_ON_A_MAC)
    program = f"""if True:
        import peerdisco
        sizes = [300 << 20] * 3
        calls = peerdisco.map(lambda size: len(bytes(size)), sizes, peer=":embedded:", {options})
        assert sizes == list(calls)
    """
    variables = os.environ | {"PYTHONPATH": str(tmp_path)}
    done = subprocess.run(
        [sys.executable, "-c", program], env=variables, capture_output=True, text=True, check=False
    )
    assert 0 == done.returncode, done.stderr
    assert count == done.stderr.count("the memory limit is not enforced"), done.stderr
