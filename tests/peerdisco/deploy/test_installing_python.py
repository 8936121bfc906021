"""Deployments to hosts whose only Python is that of Debian, on the machines of `ssh_hosts.py`."""

import json
import shutil
import sys

import pytest

from peerdisco.deploy.build import Build
from peerdisco.deploy.pack import pack
from peerdisco.host.hardware.own_platform import own_platform
from peerdisco.jobpack import PYTHON
from tests import conda_python
from tests.ssh_hosts import QUICK, network

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

JOB = "import peerdisco, sys; print(*peerdisco.map(lambda _: sys.base_prefix, [0]))"


@pytest.fixture
def net(tmp_path):
    with network(tmp_path) as made:
        yield made


def add_downloads(host):
    """Let uv on this host download Python from a local file."""
    shutil.copy(conda_python.make_archive(), host.folder / "python.tar.gz")
    downloads = conda_python.describe_download("file:///srv/python.tar.gz")
    (host.folder / "downloads.json").write_text(json.dumps(downloads))
    (host.folder / "etc/uv").mkdir()
    (host.folder / "etc/uv/uv.toml").write_text('python-downloads-json-url = "/srv/downloads.json"')


def test_a_host_without_a_network_gets_python_from_an_archive(net):
    host = net.add_host(systemd=True, sudo=True, has_python=False)
    deploy = ("deploy", "ada@node1", "--extras", "none")
    refused = net.peerdisco(*deploy, check=False).stderr
    assert f"no Python {PYTHON} yet" in refused
    assert "with --python-archive" in refused

    net.operator.run("tar", "-cf", "/srv/wrong.tar", "-C", "/etc", "hosts")
    refused = net.peerdisco(*deploy, "--python-archive", "/srv/wrong.tar", check=False).stderr
    assert f"contain no bin/python{PYTHON}" in refused

    archive = ("--python-archive", conda_python.make_archive())
    assert "as a system service" in net.peerdisco(*deploy, *archive, "--", *QUICK).stderr
    assert net.operator.run(sys.executable, "-c", JOB).stdout.startswith("/opt/peerdisco/pythons/")
    # Later deployments find that Python again, and change nothing.
    assert "runs already" in net.peerdisco(*deploy, "--upgrade").stderr

    net.peerdisco("deploy", "--remove", "--force", "ada@node1")
    assert not list((host.folder / "opt").iterdir())


def test_a_host_without_uv_downloads_python_with_ours(net):
    add_downloads(net.add_host(has_python=False))
    net.peerdisco("deploy", "ada@node1", "--extras", "none", "--", *QUICK)
    prefix = net.operator.run(sys.executable, "-c", JOB).stdout
    assert prefix.startswith("/srv/ada/.local/share/peerdisco/pythons/")


def test_the_installer_archive_runs_on_debians_python_and_installs_ours(net):
    host = net.add_host(has_python=False)
    with (host.folder / "peerdisco.pyz").open("wb") as file:
        pack(build := Build((), host.folder), file)
    command = ("/usr/bin/python3", "/srv/peerdisco.pyz", "version")
    assert f"Install Python {PYTHON}, or uv" in host.run(*command, check=False).stderr

    add_downloads(host)
    shutil.copy(build.fetch_uv(own_platform()), host.folder / "bin/uv")
    installed = host.run(*command)
    assert f"-py{PYTHON}-" in installed.stderr
    assert installed.stdout.startswith("peerdisco ")
    assert "downloading" not in host.run(*command).stderr
