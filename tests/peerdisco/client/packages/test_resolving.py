"""From the option `packages` to an environment, with the real uv and without nodes."""

import hashlib
import os
import re
import shutil
import subprocess
import sys
import tarfile
import traceback
import zlib
from pathlib import Path

import pytest

from peerdisco.client.errors import BadJob
from peerdisco.client.packages import cache
from peerdisco.client.packages.platforms import platforms_to_serve
from peerdisco.client.packages.requests import build_request
from peerdisco.client.packages.resolving import resolve_request
from peerdisco.host import uv
from peerdisco.host.hardware.own_platform import own_platform
from peerdisco.messages import Library
from peerdisco.program.files import source_lines
from peerdisco.spec.job_options import BadOption, checked
from peerdisco.spec.option_checks import packages_flag
from peerdisco_common.codec import encode
from tests.package_index import (
    BEHIND_PROXY,
    PASSWORD,
    USER,
    private_index,
    proxy,
    server_context,
    write_certificates,
)
from tests.wheels import WORKERS_NEED, build_wheel, write_project

MAC, ARM = "darwin arm64 macos 14.2", "linux aarch64 glibc 2.36"
runs = []


@pytest.fixture(scope="module", autouse=True)
def index(wheels):
    wheels.add("low", "1.0")
    wheels.add("low", "2.0")
    wheels.add("high", "1.0", requires=["low", "peerdisco>=0.1"])


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    runs.clear()


def resolve(packages, wheels=None, platforms=None, libraries=()):
    values = checked({"packages": packages, "wheels": wheels})
    request = build_request(values["packages"], values.get("wheels"), libraries)
    platforms = platforms or [own_platform()]

    def anew():
        runs.append(packages)
        return resolve_request(request, platforms)

    return cache.get_or_resolve(request, platforms, anew).environment


def pins(environment):
    """The lines of a lock without hashes, and without what workers need."""
    lines = (line.partition(" --hash")[0] for line in environment.lock.splitlines())
    return [one for one in lines if not one.startswith((*WORKERS_NEED, "typing-extensions"))]


def sent(environment):
    return [wheel.name.partition("-")[0] for wheel in environment.wheels]


def written(name, text):
    Path(name).write_text(text)
    return name


def script(*lines):
    header = "".join(f"# {line}\n" for line in ("/// script", *lines, "///"))
    return written("job.py", f"{header}print()\n")


def sha256(file):
    return hashlib.sha256(file.read_bytes()).hexdigest()


def run_uv(*words):
    subprocess.run([uv.find_uv(), *words, "-q", "--python", sys.executable], check=True)


def test_equivalent_requirement_forms_resolve_to_the_same_hashed_lock(wheels):
    expected = wheels.environment("high==1.0", "low==1.0")
    written("inner.txt", "LOW < 2  # a comment\n")
    for asked in (
        ["high", "low<2"],
        ("low==1.0", "High", "peerdisco"),
        written("requirements.txt", "high\n-r inner.txt\n"),
        script('requires-python = ">=3.11"', 'dependencies = ["peerdisco", "high", "low<2"]'),
    ):
        assert expected == resolve(asked)


@pytest.mark.ci
def test_lock_files_keep_their_versions(wheels):
    expected = wheels.environment("low==1.0").lock
    write_project(Path(), "app", "", ["low<2"])
    run_uv("lock")
    write_project(Path(), "app", "", ["low"])
    written("in.txt", "low<2")
    run_uv("pip", "compile", "in.txt", "-o", "pylock.toml")
    run_uv("pip", "compile", "in.txt", "-o", "hashed.txt", "--generate-hashes")
    for file in ("uv.lock", "pylock.toml", "hashed.txt"):
        assert expected == resolve(file).lock
    assert ["low==2.0"] == pins(resolve("pyproject.toml"))


@pytest.mark.ci
def test_a_file_with_another_hash_than_was_locked_is_refused():
    with pytest.raises(BadJob, match=r"no file of low 1\.0 .* hashes"):
        resolve(written("hashed.txt", f"low==1.0 \\\n  --hash=sha256:{'0' * 64}\n"))


@pytest.mark.ci
def test_extras_of_peerdisco_bring_their_libraries(wheels):
    wheels.add("fsspec", "2030.1")
    assert ["fsspec==2030.1"] == pins(resolve(["peerdisco[fsspec,packages]"]))


@pytest.mark.ci
@pytest.mark.parametrize(
    ("asked", "message"),
    [
        (lambda: ["high", "low>5"], r"(?s)cannot resolve .* for Python 3\.\d+ on .*low>5"),
        (lambda: ["absent"], "absent was not found"),
        (lambda: ["low=1"], "low=1"),
        (lambda: ["-r gone.txt"], "cannot read .*gone.txt"),
        (lambda: written("plain.py", "print()"), "has no header"),
        (lambda: script("dependencies = ["), "not valid TOML"),
        (lambda: script('requires-python = ">=4"'), "requires Python >=4, but this is 3"),
        (lambda: written("other.toml", "a = 1"), "neither a pylock.toml"),
    ],
)
def test_unsatisfiable_requirements_are_refused_with_the_reason(asked, message):
    with pytest.raises(BadJob, match=message):
        resolve(asked())


@pytest.mark.quick
@pytest.mark.parametrize("value", ["numpy", 3, [1], ["a\nb"], {"a": "1"}, True])
def test_other_values_of_the_option_are_refused(value):
    with pytest.raises(BadOption, match="must be a list of requirements"):
        checked({"packages": value})


@pytest.mark.quick
def test_the_flag_splits_only_between_requirements():
    assert ["a>=1, <3", "b[x,y]", "./c"] == packages_flag("a>=1, <3,b[x,y], ./c")
    assert ["same", "gone.txt"] == [packages_flag("same"), packages_flag("gone.txt")]


@pytest.mark.quick
def test_without_uv_the_error_names_the_extra(monkeypatch):
    monkeypatch.setattr(uv, "find_uv", lambda: None)
    with pytest.raises(BadJob, match=r"\.\[packages\]"):
        resolve(["low"])


def test_a_resolution_is_remembered_until_a_file_changes_or_the_cache_is_deleted():
    written("inner.txt", "low<2")
    file = written("requirements.txt", "-r inner.txt")
    first = resolve(file)
    cache._known.clear()  # as in the next program
    os.utime(file, (1, 1))
    assert (first, first, 1) == (resolve(file), resolve(file), len(runs))
    written("inner.txt", "low<3")
    assert ["low==2.0"] == pins(resolve(file))
    shutil.rmtree(cache.folder())
    resolve(file)
    assert 3 == len(runs)


def test_resolutions_are_cached_in_memory_without_a_cache_folder(monkeypatch, tmp_path):
    monkeypatch.setenv("UV_CACHE_DIR", str(tmp_path / "uv"))
    monkeypatch.setenv("XDG_CACHE_HOME", written("file", ""))
    assert (resolve(["low"]), 1) == (resolve(["low"]), len(runs))


@pytest.mark.ci
def test_the_cache_keeps_to_its_limits(monkeypatch):
    monkeypatch.setattr(cache, "ON_DISK_MAX", 1)
    monkeypatch.setattr(cache, "WHEEL_BYTES_MAX", 1)
    for source in ("1", "2"):
        resolve([write_project(Path(source), "app", source)])
    folder = Path(cache.folder())
    assert [1, 1] == [len(list(folder.glob(one))) for one in ("resolutions/*", "files/*/*")]


def test_a_project_is_the_same_environment_until_its_code_changes():
    project = write_project(Path("app"), "app", "x = 1", ["low<2", "peerdisco"])
    first = resolve(["./app"])
    assert (["app==1.0", "low==1.0"], ["app"], False) == (
        pins(first),
        sent(first),
        first.is_complete,
    )
    write_project(project, "app", "x = 1", ["low<2", "peerdisco"])
    assert (first, 1) == (resolve(["./app"]), len(runs))
    assert first == resolve([shutil.copytree(project, Path("copy"))]) == resolve(["-e ./app"])
    (project / "src/app/__init__.py").write_text("x = 2")
    changed = resolve(["./app"])
    assert (pins(first), False) == (pins(changed), first.lock == changed.lock)


BACKEND = """
import os, zipfile

def build_wheel(folder, *_, **__):
    name, info = "app-1.0-py3-none-any.whl", "app-1.0.dist-info"
    head = "Metadata-Version: 2.1\\nName: app\\nVersion: 1.0\\nRequires-Dist: "
    with zipfile.ZipFile(os.path.join(folder, name), "w") as wheel:
        wheel.writestr(f"{info}/METADATA", head + open("needs.txt").read())
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\\nTag: py3-none-any\\n")
    return name
"""


@pytest.mark.parametrize("asked", [["./app"], "app/pyproject.toml"])
def test_dependencies_in_another_file_of_a_project_are_read_again(asked, monkeypatch):
    monkeypatch.setenv("UV_OFFLINE", "1")
    os.mkdir("app")
    written("app/backend.py", BACKEND)
    written(
        "app/pyproject.toml",
        '[project]\nname = "app"\nversion = "1.0"\ndynamic = ["dependencies"]\n'
        '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n',
    )
    for needed in ("low==1.0", "low==2.0"):
        written("app/needs.txt", needed)
        assert needed in pins(resolve(asked))


@pytest.mark.quick
def test_a_project_fingerprint_covers_code_and_data_but_not_build_artifacts():
    def changes_with(name):
        before, file = cache.stamp("app"), Path("app", name)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("1")
        return before != cache.stamp("app")

    its_own = ("pyvenv.cfg", "a.py", "target/__init__.py", "a/.settings", "a/.data/b", "a/dist/b")
    others = (".git/HEAD", "build/lib/a.py", "env/pyvenv.cfg", "a/__pycache__/b", "a.egg-info/b")
    assert its_own == tuple(filter(changes_with, (*its_own, *others)))


@pytest.mark.ci
def test_the_source_of_a_lambda_lacks_the_credentials_on_its_line():
    function, _ = lambda: 1, "-i https://me:secret@example.org/simple"
    assert b"https://*********@example.org" in zlib.decompress(source_lines([function]))


@pytest.mark.ci
def test_urls_lose_their_credentials_and_nothing_else():
    for url in (
        "me:secret@host/a",
        "secret@host",
        "host/a?key=secret",
        "me:secret/2",
        "me:s/ecret@a",
    ):
        assert "ecret" not in uv.without_credentials(f"error: `https://{url}` is bad")
    plain = "`http://host:80/a`, (http://host:80), http://[::1]:80/a and http://host: refused"
    assert plain == uv.without_credentials(plain)


@pytest.mark.ci
@pytest.mark.needs_extra("git")
def test_repositories_and_source_archives_travel_as_wheels():
    expected = resolve([project := write_project(Path("app-1.0"), "app", "x = 1")])
    with tarfile.open("app-1.0.tar.gz", "w:gz") as archive:
        archive.add(project)
    assert expected == resolve(["./app-1.0.tar.gz"])
    for words in ("init", "add .", "-c user.name=a -c user.email=a@example.org commit -m x"):
        subprocess.run(["git", "-C", project, *words.split()], check=True, capture_output=True)
    assert expected == resolve([f"app @ git+{project.absolute().as_uri()}"])


def test_a_local_wheel_travels_and_may_be_replaced():
    for source in ("x = 1", "x = 2"):
        wheel = build_wheel(Path(), "own", "1.0", source, requires=["low"])
        environment = resolve([wheel])
        assert ["own"] == sent(environment)
        assert f"own==1.0 --hash=sha256:{sha256(wheel)}\n" in environment.lock


def test_a_folder_of_wheels_is_the_only_source(wheels):
    (folder := Path("own")).mkdir()
    with pytest.raises(BadJob, match=r"Workers themselves need .* own/ must have them"):
        resolve([], folder)
    for file in wheels.folder.iterdir():
        if not file.name.startswith("low-2"):
            shutil.copy(file, folder)
    environment = resolve(["low"], folder)
    assert (["low==1.0"], True) == (pins(environment), environment.is_complete)
    assert len(environment.lock.splitlines()) == len(environment.wheels)
    build_wheel(folder, "low", "3.0")
    assert ["low==3.0"] == pins(resolve(["low"], folder))


@pytest.mark.ci
def test_the_lock_is_for_the_platforms_of_the_nodes(wheels):
    (folder := Path("own")).mkdir()
    for file in wheels.folder.iterdir():
        if file.name.startswith(WORKERS_NEED):
            build_wheel(folder, *file.name.split("-")[:2])
    build_wheel(folder, "cuda", "1.0")
    needs = ["cuda; sys_platform == 'linux'"]
    tags = ("macosx_14_0_arm64", "manylinux_2_28_aarch64", "manylinux_2_28_x86_64")
    files = [build_wheel(folder, "fast", "1.0", requires=needs, tag=f"py3-none-{t}") for t in tags]
    build_wheel(folder, "fast", "2.0", tag="py3-none-manylinux_2_39_aarch64")
    both = resolve(["fast"], folder, [MAC, ARM, "linux aarch64 glibc 2.41"])
    marker = "sys_platform == 'linux' and platform_machine == 'aarch64'"
    assert [f"cuda==1.0 ; {marker}", "fast==1.0"] == pins(both)
    assert [True, True, False] == [sha256(file) in both.lock for file in files]
    assert [one.name for one in files[:2]] == [w.name for w in both.wheels if "fast" in w.name]
    with pytest.raises(BadJob, match="on linux aarch64 musl"):
        resolve(["fast"], folder, [ARM, "linux aarch64 musl"])
    with pytest.raises(BadJob, match="cannot resolve packages for the nodes"):
        platforms_to_serve(["plan9 mips"])


@pytest.mark.ci
def test_packages_same_pins_installed_versions_without_local_suffixes(monkeypatch, tmp_path):
    site = tmp_path / "site-packages"
    for name, version, requires in (("high", "1.0+cpu", ["low", "peerdisco"]), ("low", "1.0", [])):
        shutil.unpack_archive(build_wheel(Path(), name, version, requires=requires), site, "zip")
    monkeypatch.syspath_prepend(site)
    same = resolve("same", libraries=[Library("high", "high", "1.0+cpu")])
    assert ["high==1.0", "low==1.0"] == pins(same)
    shutil.unpack_archive(build_wheel(Path(), "conda_only", "1.0"), site, "zip")
    with pytest.raises(BadJob, match=r"(?s)conda-only.*pass a list"):
        resolve("same", libraries=[Library("conda_only", "conda-only", "1.0")])


@pytest.mark.quick
def test_packages_same_sends_a_wheel_that_was_installed_from_a_path(monkeypatch, tmp_path):
    """An index may have another package of that name and version."""
    wheel, site = build_wheel(tmp_path, "low", "1.0", "ours = True"), tmp_path / "site-packages"
    run_uv("pip", "install", "--target", site, wheel)
    monkeypatch.syspath_prepend(site)
    assert sha256(wheel) in resolve("same", libraries=[Library("low", "low", "1.0")]).lock


@pytest.fixture
def private(wheels, monkeypatch):
    """An index with a password. No file or variable of this machine names another."""
    for name in [name for name in os.environ if name.startswith(("PIP_", "UV_CONFIG"))]:
        monkeypatch.delenv(name)
    monkeypatch.setattr(uv, "pip_files", lambda: ["pip.conf"])
    monkeypatch.setenv("XDG_CONFIG_HOME", os.getcwd())
    monkeypatch.setenv("XDG_CACHE_HOME", os.getcwd())
    with private_index(wheels.folder) as index:
        for name in ("NO_PROXY", "no_proxy"):
            monkeypatch.setenv(name, "127.0.0.1")
        for name in ("HTTPS_PROXY", "https_proxy"):  # it is no proxy, so PyPI is out of reach
            monkeypatch.setenv(name, index.url.removesuffix("/simple"))
        yield index


PLACES = ("list", "file", "variable", "script", "uv", "pip", "environment", "named", "netrc")


@pytest.mark.ci("list", "script")
@pytest.mark.parametrize("place", PLACES)
def test_credentials_open_an_index_and_appear_nowhere(place, private, monkeypatch, wheels):
    def asked(*names):
        if place == "list":
            return [f"--index-url {private.login}", *names]
        if place in ("file", "variable"):
            url = private.login.replace(PASSWORD, PASSWORD if place == "file" else "${SECRET}")
            return written("requirements.txt", "\n".join([f"-i {url}", *names]))
        if place == "script":
            index = ("[[tool.uv.index]]", f'url = "{private.login}"', "default = true")
            return script(f"dependencies = {list(names)}", *index)
        return names

    monkeypatch.setenv("SECRET", PASSWORD)
    if place == "uv":
        written("uv.toml", f'index-url = "{private.login}"')
    elif place == "pip":
        written("pip.conf", f"[global]\nindex-url = {private.login}\nfind-links = /gone")
    elif place == "environment":
        monkeypatch.setenv("UV_DEFAULT_INDEX", private.login)
    elif place == "named":
        written("uv.toml", f'[[index]]\nname = "our-own"\nurl = "{private.url}"\ndefault = true')
        monkeypatch.setenv("UV_INDEX_OUR_OWN_USERNAME", USER)
        monkeypatch.setenv("UV_INDEX_OUR_OWN_PASSWORD", PASSWORD)
    elif place == "netrc":
        monkeypatch.setenv("UV_DEFAULT_INDEX", private.url)
        login = f"machine 127.0.0.1 login {USER} password {PASSWORD}"
        monkeypatch.setenv("NETRC", os.path.abspath(written("netrc", login)))
    is_named_by_job = place in PLACES[:4]
    environment = resolve(asked("high", "peerdisco"), None if is_named_by_job else True)
    assert wheels.environment("high==1.0", "low==2.0").lock == environment.lock
    assert environment.is_complete
    assert not any("peerdisco" in path for path in private.asked)
    seen = [encode(environment), *map(Path.read_bytes, Path(cache.folder()).glob("resolutions/*"))]
    bad_ones = ("absent", f"low @ {private.login}/gone-1-py3-none-any.whl", f"= {private.login}")
    for bad in bad_ones if place == "file" else bad_ones[:1]:
        with pytest.raises(BadJob) as refusal:
            resolve(asked(bad))
        seen.append("".join(traceback.format_exception(refusal.value)).encode())
    assert not re.search(f"{USER}|{PASSWORD}".encode(), b"".join(seen))


def test_a_configured_index_is_left_to_the_nodes(private):
    written("pip.conf", f"[global]\nindex-url = {private.login}")
    assert () == resolve(["low"]).wheels == resolve([f"-i {private.login}", "low"], False).wheels


@pytest.mark.ci
def test_pips_settings_mean_what_they_mean_to_pip(private):
    (folder := Path("extra")).mkdir()
    build_wheel(folder, "low", "0.1")
    with private_index(folder.absolute()) as extra:
        indexes = f"index-url = {private.login}\nextra-index-url = {extra.login}"
        written("pip.conf", f"[global]\n{indexes}\nconstraint = {written('caps.txt', 'low<2')}")
        assert ["low==1.0"] == pins(resolve(["low"]))
        written("caps.txt", "low<3")
        assert ["low==2.0"] == pins(resolve(["low"]))


@pytest.mark.quick("bundle")
@pytest.mark.ci("dead")
@pytest.mark.parametrize("way", ["bundle", "folder", "trusted", "client", "proxy", "dead"])
def test_an_index_is_reached_as_pip_reaches_it(way, private, wheels, monkeypatch):
    write_certificates(own := Path("own").absolute())
    for name in ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("UV_HTTP_RETRIES", "0")
    tls = server_context(own, checks_clients=way == "client")
    with private_index(wheels.folder, tls=tls) as index, proxy() as gate:
        url = index.login.replace("127.0.0.1", BEHIND_PROXY) if way == "proxy" else index.login
        written("pip.conf", plain := f"[global]\nindex-url = {url}\n")
        with pytest.raises(BadJob):
            resolve(["low"], True)
        if way == "bundle":
            monkeypatch.setenv("REQUESTS_CA_BUNDLE", "own/authority.pem")
        more = {
            "folder": "cert = own",
            "trusted": "trusted-host = 127.0.0.1",
            "client": "cert = own/authority.pem\nclient-cert = own/own.pem",
            "proxy": f"cert = own/authority.pem\nproxy = {gate}",
            "dead": f"cert = own/authority.pem\nextra-index-url = https://{gate}/simple",
        }
        written("pip.conf", plain + more.get(way, ""))
        assert "low" in sent(resolve(["low"], True))


@pytest.mark.quick
def test_no_build_asks_an_index_for_peerdisco(private):
    written("pip.conf", f"[global]\nindex-url = {private.login}")
    file = write_project(Path("app"), "app", "") / "pyproject.toml"
    text = file.read_text().replace('["uv_build"]', '["peerdisco"]').replace("uv_build", "other")
    for content in (text, text.replace('version = "1.0"', 'dynamic = ["version"]')):
        file.write_text(content)
        with pytest.raises(BadJob):
            resolve(["./app"])
    assert not any("peerdisco" in path for path in private.asked)


@pytest.mark.quick
@pytest.mark.parametrize("meant", ["same", "script", "requirements.txt", "uv.lock"])
def test_a_keyword_or_a_file_in_a_list_is_not_taken_for_a_project(meant):
    with pytest.raises(BadOption, match=f"did you mean packages='{meant}'"):
        checked({"packages": [meant]})
    assert checked({"packages": ["same>=0", "-r requirements.txt", "discord.py"]})


def warnings_of(packages, libraries=()):
    request = build_request(checked({"packages": packages})["packages"], None, libraries)
    platforms = [own_platform()]
    return cache.get_or_resolve(
        request, platforms, lambda: resolve_request(request, platforms)
    ).warnings


def test_packages_same_warns_of_a_project_changed_since_its_installation(monkeypatch, tmp_path):
    project, site = write_project(tmp_path / "app", "app", "x = 1"), tmp_path / "site-packages"
    run_uv("pip", "install", "--target", site, project)
    monkeypatch.syspath_prepend(site)
    assert not warnings_of("same", [Library("app", "app", "1.0")])
    write_project(project, "app", "x = 2")
    (warning,) = warnings_of("same", [Library("app", "app", "1.0")])
    assert "app/__init__.py has changed" in warning


@pytest.mark.quick
def test_a_lock_that_is_out_of_date_gives_a_warning():
    write_project(Path(), "app", "", ["low<2"])
    run_uv("lock")
    assert not warnings_of("uv.lock")
    write_project(Path(), "app", "", ["low>=2"])
    (warning,) = warnings_of("uv.lock")
    assert "does not get low>=2" in warning
