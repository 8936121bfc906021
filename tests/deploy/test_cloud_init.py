"""The settings of `deploy/cloud-init/node.yaml`. `real_cloud_init.py` boots machines with it."""

from __future__ import annotations

import subprocess

import pytest

from tests.deploy.dockerfiles import DEPLOY

pytestmark = pytest.mark.ci

USER_DATA = DEPLOY / "cloud-init/node.yaml"
EC2_BYTES_MAX = 16 << 10
VALID = {"source": "https://files.example/peerdisco.whl", "join": "pd1.x", "volume": "none"}


def render(values):
    """Fill in the placeholders, and return the text of the settings and of the script."""
    text = USER_DATA.read_text()
    for name, value in values.items():
        text = text.replace(f"<{name}>", value)
    return [file["content"] for file in pytest.importorskip("yaml").safe_load(text)["write_files"]]


def read_settings(folder, **values):
    """Run only the script's functions that read and check the settings, and print the result."""
    settings, script = render(VALID | values)
    (folder / "first-boot.conf").write_text(settings)
    functions, found, _ = script.replace("/etc/peerdisco", str(folder)).partition("set_up() {")
    assert found
    show = 'printf "%s\\n" "$source" "${requirements[@]}" "${arguments[@]}"'
    return subprocess.run(
        ["bash", "-c", f"{functions}read_settings; check_settings; {show}"],
        capture_output=True,
        text=True,
        cwd=folder,
        check=False,
    )


@pytest.mark.needs_extra("shellcheck")
def test_shellcheck_accepts_the_script():
    subprocess.run(["shellcheck", "-"], input=render({})[1], text=True, check=True)


def test_the_user_data_leaves_room_for_settings_within_ec2_s_limit():
    assert USER_DATA.stat().st_size + 4096 < EC2_BYTES_MAX


def test_settings_are_never_expanded(tmp_path):
    source = "https://files.example/peerdisco.whl?a=$(pwd)&b=`pwd`;'\"\\"
    libraries = ["psycopg[binary]>=3,<4", "f*"]
    options = ["--zone", "$HOME", "*"]
    done = read_settings(
        tmp_path, source=source, libraries=" ".join(libraries), options=" ".join(options)
    )
    assert [source, *libraries, *options] == done.stdout.splitlines(), done.stderr


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("source", "peerdisco"),
        ("source", "git+https://git.example/peerdisco@main"),
        ("extras", "data]"),
        ("libraries", "s3fs --pre"),
        ("libraries", "s3fs;pwd"),
        ("join", ""),
        ("secret", "both"),
        ("volume", "<volume>"),
        ("volume", "sdb"),
        ("options", "--data /srv"),
    ],
)
def test_an_invalid_setting_is_named(tmp_path, name, value):
    done = read_settings(tmp_path, **{name: value})
    assert (1, "") == (done.returncode, done.stdout)
    assert name in done.stderr.partition(str(tmp_path))[0]
