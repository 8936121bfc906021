"""The settings of `deploy/cloud-init/node.yaml`. `real_cloud_init.py` boots machines with it."""

import json
import os
import subprocess
import sys
import threading
import zipfile
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler

import pytest

from peerdisco.jobpack import PYTHON
from tests import conda_python
from tests.deploy.user_data import USER_DATA, render

EC2_BYTES_MAX = 16 << 10
WHEEL = "peerdisco-1-py3-none-any.whl"
INSTALL_BUILD = f"interpreter={sys.executable}; install_build"
VALID = {"source": "https://files.example/peerdisco.whl", "join": "pd1.x", "volume": "none"}


def run_functions(folder, commands, **values):
    """Run `commands` instead of the script's setup, with peerdisco's paths inside `folder`."""
    settings, script = render(VALID | values)
    (folder / "first-boot.conf").write_text(settings)
    script = script.replace("/opt/peerdisco", f"{folder}/opt").replace("=/root", f"={folder}")
    script = script.replace("/var/lib/peerdisco", f"{folder}/data")
    functions, found, _ = script.replace("/etc/peerdisco", str(folder)).partition("set_up() {")
    assert found
    return subprocess.run(
        ["bash", "-c", f"{functions}read_settings; check_settings; {commands}"],
        env={"PATH": os.environ["PATH"], "PIP_NO_INDEX": "1"},
        capture_output=True,
        text=True,
        cwd=folder,
        check=False,
    )


def read_settings(folder, **values):
    show = 'printf "%s\\n" "$source" "${requirements[@]}" "${arguments[@]}"'
    return run_functions(folder, show, **values)


@pytest.fixture
def wheel_server(tmp_path):
    """The address of a server with an empty wheel named peerdisco."""
    files = {
        "METADATA": "Metadata-Version: 2.1\nName: peerdisco\nVersion: 1\n",
        "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n",
        "RECORD": "",
    }
    with zipfile.ZipFile(tmp_path / WHEEL, "w") as wheel:
        for name, text in files.items():
            wheel.writestr(f"peerdisco-1.dist-info/{name}", text)
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path)
    with HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.ci
@pytest.mark.needs_extra("shellcheck")
def test_shellcheck_accepts_the_script():
    subprocess.run(["shellcheck", "-"], input=render({})[1], text=True, check=True)


@pytest.mark.ci
def test_the_user_data_leaves_room_for_settings_within_ec2_s_limit():
    assert USER_DATA.stat().st_size + 4096 < EC2_BYTES_MAX


@pytest.mark.ci
def test_settings_are_never_expanded(tmp_path):
    source = "https://files.example/peerdisco.whl?a=$(pwd)&b=`pwd`;'\"\\"
    libraries = ["psycopg[binary]>=3,<4", "f*"]
    options = ["--zone", "$HOME", "*"]
    done = read_settings(
        tmp_path, source=source, libraries=" ".join(libraries), options=" ".join(options)
    )
    assert [source, *libraries, *options] == done.stdout.splitlines(), done.stderr


@pytest.mark.ci
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("source", "peerdisco"),
        ("source", "git+https://git.example/peerdisco@main"),
        ("extras", "data]"),
        ("libraries", "s3fs --pre"),
        ("libraries", "s3fs;pwd"),
        ("python", "3.13"),
        ("python", "python.tar.gz"),
        ("join", ""),
        ("secret", "both"),
        ("volume", "<volume>"),
        ("volume", "sdb"),
        ("options", "--data /srv"),
        ("options", '--zone "b"'),
        ("options", "--zone 'b'"),
        ("options", "--ephemeral # for spot machines"),
    ],
)
def test_an_invalid_setting_is_named(tmp_path, name, value):
    done = read_settings(tmp_path, **{name: value})
    assert (1, "") == (done.returncode, done.stdout)
    assert name in done.stderr.partition(str(tmp_path))[0]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("name", "value"),
    [("secret", f'"{"a" * 64}"'), ("secret", "hunter2"), ("seeds", '"a,b"'), ("seeds", "a b")],
)
def test_a_malformed_secret_or_seed_list_is_refused_before_the_setup(tmp_path, name, value):
    valid = {"join": "", "secret": "aF" * 32, "seeds": "a-1.example,10.0.0.2:8990,[fd00::3]"}
    assert 0 == read_settings(tmp_path, **valid).returncode
    done = read_settings(tmp_path, **valid | {name: value})
    assert done.stderr.startswith(f"peerdisco: {name} in")
    assert value not in done.stderr


@pytest.mark.ci
def test_a_resumed_setup_recognizes_its_mounted_volume_under_another_name(tmp_path):
    """findmnt names a LUKS or LVM volume by its link in /dev/mapper."""
    (tmp_path / "dm-0").touch()
    (tmp_path / "link").symlink_to("dm-0")
    (tmp_path / "data/lost+found").mkdir(parents=True)
    mocks = "find_volume() { device=$PWD/dm-0; }; findmnt() { echo $PWD/%s; }; mount_volume"
    assert 0 == run_functions(tmp_path, mocks % "link").returncode
    assert "already contains data" in run_functions(tmp_path, mocks % "other").stderr


def test_a_failed_download_does_not_log_credentials(tmp_path, wheel_server):
    source = f"http://ada:hidden@{wheel_server}/missing/{WHEEL}?signature=hidden"
    done = run_functions(tmp_path, INSTALL_BUILD, source=source)
    assert 1 == done.returncode
    assert f"404 while getting http://{wheel_server}/missing/{WHEEL}" in done.stdout
    assert "hidden" not in done.stdout + done.stderr


def test_the_installation_does_not_record_credentials(tmp_path, wheel_server):
    source = f"http://ada:hidden@{wheel_server}/{WHEEL}?signature=hidden"
    done = run_functions(tmp_path, INSTALL_BUILD, source=source)
    assert 0 == done.returncode, done.stdout + done.stderr
    (origin,) = tmp_path.glob("opt/**/peerdisco-1.dist-info/direct_url.json")
    assert f"http://{wheel_server}/{WHEEL}" == json.loads(origin.read_text())["url"]


def test_python_is_installed_from_an_archive_even_after_an_interrupted_attempt(tmp_path):
    (leftover := tmp_path / f"opt/pythons/first-boot/bin/python{PYTHON}").parent.mkdir(parents=True)
    leftover.symlink_to(sys.executable)
    commands = 'install_python && "$interpreter" -c "import sys; print(sys.prefix)"'
    done = run_functions(tmp_path, commands, python=conda_python.make_archive().as_uri())
    assert f"{tmp_path}/opt/pythons/first-boot/python\n" == done.stdout, done.stderr
