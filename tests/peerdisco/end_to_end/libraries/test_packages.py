"""Jobs that bring their packages, on a real daemon that has neither these nor an index."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import peerdisco
from peerdisco import Job, jobpack
from peerdisco.client import Cluster
from peerdisco.client.errors import BadJob
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.host import uv
from peerdisco.host.hardware.own_platform import own_platform
from tests.package_index import PASSWORD, USER, private_index
from tests.peerdisco.end_to_end.conftest import forked_daemons
from tests.wheels import build_wheel, find_python, write_project

OTHER = "3.14" if jobpack.PYTHON == "3.15" else "3.15"


@pytest.fixture(scope="module")
def pythons(tmp_path_factory):
    """A folder on the node's PATH."""
    return tmp_path_factory.mktemp("bin")


@pytest.fixture(scope="module")
def node(wheels, pythons, tmp_path_factory):
    """Its uv knows the folder of wheels. One is enough, since each would build the same."""
    wheels.add("tiny", "1.0")
    wheels.add("tiny", "2.0")
    wheels.add("other", "1.0")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{pythons}{os.pathsep}{os.environ['PATH']}")
        with forked_daemons(tmp_path_factory.mktemp("bare"), 1, ("--slots", "2")) as [started]:
            yield started


@pytest.fixture
def cluster(node):
    connected = Cluster(Session(parse_target(node.http)))
    yield connected
    connected.session.close()


@pytest.fixture
def uploads(cluster, monkeypatch):
    put, seen = cluster.put_blob, []
    monkeypatch.setattr(cluster, "put_blob", lambda *a, **k: seen.append(1) or put(*a, **k))
    return seen


def version(_):
    import tiny

    return tiny.__version__


def answer(entry, params):
    yield entry, __import__("app").answer


def test_nodes_announce_their_platform(cluster):
    assert (own_platform(),) == cluster.status().facts.platforms
    assert {(jobpack.PYTHON, own_platform())} == {(m.python, m.platform) for m in cluster.members()}


def test_maps_and_executors_get_their_own_versions(cluster):
    with peerdisco.Executor(peer=cluster, packages=["tiny<2"]) as executor:
        old = executor.submit(version, 0)
        assert ["2.0"] == list(peerdisco.map(version, [0], peer=cluster, packages=["tiny"]))
        assert "1.0" == old.result()


def test_unsatisfiable_packages_are_refused_before_any_upload(cluster, uploads):
    refused = pytest.raises(BadJob, match=r"(?s)cannot resolve.*tiny>9")
    with refused:
        Job(peer=cluster).run(input=[__file__], map=answer, packages=["tiny>9"])
    with pytest.raises(BadJob, match="tiny>9"):
        peerdisco.map(len, [os.urandom(1 << 21)], peer=cluster, packages=["tiny>9"])
    with pytest.raises(BadJob, match="wheels needs packages"):
        Job(peer=cluster).run(input=[__file__], map=answer, wheels=True)
    assert not uploads


@pytest.mark.quick
def test_functions_whose_library_the_packages_lack_are_refused_before_uploads(cluster, uploads):
    def with_library(*_):
        return pytest.__version__

    refused = pytest.raises(BadJob, match="need pytest, which its packages do not include")
    with refused:
        Job(peer=cluster).run(input=[__file__], map=with_library, packages=[])
    with refused:
        peerdisco.map(with_library, [os.urandom(1 << 21)], peer=cluster, packages=[])
    assert not uploads


@pytest.mark.ci
def test_parquet_output_without_pyarrow_is_refused_before_uploads(cluster, uploads):
    output = {"output": "tag://answers", "output_format": "parquet"}
    with pytest.raises(BadJob, match='Add "pyarrow" to packages'):
        Job(peer=cluster).run(input=[__file__], map=answer, packages=[], **output)
    assert not uploads


def test_a_project_travels_once_and_stays_for_a_rerun(cluster, uploads, tmp_path):
    def run():
        options = {"packages": [tmp_path], "cache": True}
        return Job(peer=cluster).run(input=["raw://a"], map=answer, **options)

    write_project(tmp_path, "app", "answer = 1")
    first = run()
    assert [("a", 1)] == list(first.result())
    first.purge()
    second = run()
    second.wait()
    again = Job(cluster.rerun(second.name), cluster)
    second.purge()
    assert ([("a", 1)], 1) == (list(again.result()), len(uploads))
    (wheel,) = jobpack.parse(cluster.job_pack(again.name)).spec.environment.wheels
    assert ((wheel.url,),) == cluster.tag(f"disco:input:{again.name}").urls
    write_project(tmp_path, "app", "answer = 2")  # the same version, and no cached outputs
    assert [("a", 2)] == list(run().result())


@pytest.fixture
def beside(tmp_path, monkeypatch):
    """The folder of the program, which has not imported `mylib`."""
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path
    sys.modules.pop("mylib", None)


def of_mylib(cluster, *packages):
    def value(*_):
        import mylib

        return mylib.value

    options = {"input": ["raw://a"], "map": lambda *_: [(value(), 1)], "cache": True}
    ((of_job, _),) = Job(peer=cluster).run(**options, packages=packages).result()
    return {of_job, *peerdisco.map(value, [0], peer=cluster, packages=packages)}


@pytest.mark.slow
def test_the_folder_of_a_project_does_not_hide_its_package(cluster, beside):
    assert {1} == of_mylib(cluster, write_project(beside / "mylib", "mylib", "value = 1"))


@pytest.mark.ci
@pytest.mark.slow
def test_an_explicit_wheel_wins_over_an_editable_install(cluster, beside, monkeypatch, capsys):
    project = write_project(beside / "project", "mylib", "value = 'edited'")
    install = ("pip", "install", "-q", "--python", sys.executable, "-e", project, "--target")
    subprocess.run([uv.find_uv(), *install, beside / "site-packages"], check=True)
    monkeypatch.syspath_prepend(beside / "site-packages")
    monkeypatch.syspath_prepend(project / "src")
    assert "edited" == __import__("mylib").value
    assert {"built"} == of_mylib(cluster, build_wheel(beside, "mylib", "0.9", "value = 'built'"))
    shown = capsys.readouterr().err
    assert "the job's packages have other versions" in shown
    assert ("mylib    1.0     0.9\n" in shown, "same" in shown) == (True, False)


def test_an_own_module_with_the_name_of_a_package_gives_a_warning(cluster, beside):
    (beside / "mylib.py").write_text("value = 'own'")
    with pytest.warns(UserWarning, match="hides that of the package mylib"):
        assert {"own"} == of_mylib(cluster, build_wheel(beside, "mylib", "0.8"))


@pytest.mark.slow
def test_a_terminal_shows_resolving_and_building_progress(cluster, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("peerdisco.client.jobs.progress.is_interactive", lambda: True)
    monkeypatch.setattr("peerdisco.client.job.PAUSE_S", 0.0)
    project = write_project(tmp_path, "app", "answer = 3")
    Job(peer=cluster).run(input=["raw://a"], map=answer, packages=[project]).wait(show="nocolor")
    *lines, last = capsys.readouterr().err.splitlines()
    assert ["peerdisco: resolving the job's packages", "peerdisco: building app"] == lines[:2]
    assert any("; Preparing the environment: " in line for line in lines)
    assert "Status: ready" == last


def test_a_file_whose_import_fails_here_gets_advice(node, tmp_path, peerdisco):
    (program := tmp_path / "job.py").write_text("import absent_here")
    words = ("job", "submit", str(program), "raw://a", "--packages", "absent_here")
    assert "Install absent_here here" in peerdisco(*words, peer=node.http, code=None).stderr


@pytest.mark.slow
def test_packages_same_covers_imports_of_later_executor_calls(
    cluster, wheels, tmp_path, monkeypatch
):
    for name in ("tiny-1.0", "other-1.0"):
        wheel = wheels.folder / f"{name}-py3-none-any.whl"
        shutil.unpack_archive(wheel, tmp_path / "site-packages", "zip")
    monkeypatch.syspath_prepend(tmp_path / "site-packages")

    def later():
        import other

        return other.__version__

    with peerdisco.Executor(peer=cluster, packages="same") as executor:
        assert "1.0" == executor.submit(version, 0).result()
        assert "1.0" == executor.submit(later).result()


@pytest.mark.ci
def test_debuggers_say_that_they_use_the_libraries_of_the_program(cluster):
    options = {"input": ["raw://a"], "map": lambda entry, _: [(entry, 1)], "packages": ["tiny"]}
    with pytest.warns(UserWarning, match="runner='inline' runs tasks with the libraries of this"):
        assert [("a", 1)] == list(Job(peer=cluster).run(**options, runner="inline").result())
    job = Job(peer=cluster).run(**options)
    job.wait()
    with pytest.warns(UserWarning, match="debug runs tasks with the libraries of this"):
        job.debug("map:0")


def test_a_private_index_serves_nodes_that_never_learn_its_password(
    node, cluster, wheels, tmp_path, monkeypatch, peerdisco
):
    (folder := tmp_path / "private").mkdir()
    build_wheel(folder, "app", "1.0", "answer = 42")
    monkeypatch.delenv("UV_CONFIG_FILE")
    with private_index(wheels.folder, folder) as index:
        (program := tmp_path / "job.py").write_text(
            f'# /// script\n# dependencies = ["app", "peerdisco"]\n# [tool.uv]\n'
            f'# index-url = "{index.login}"\n# ///\n'
            "def map(entry, params):\n    import app\n    yield entry, app.answer\n"
        )
        for name in [name for name in os.environ if name.startswith("PIP_")]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
        words = ("job", "submit", str(program), "raw://a", "--packages", "script")
        name = peerdisco.json(*words, peer=node.http)["name"]
    assert [("a", 42)] == list(Job(name, cluster).result())
    seen = [cluster.job_pack(name), repr((cluster.events(name), cluster.job(name))).encode()]
    with cluster.session.stream("GET", f"/jobs/{name}") as page:
        seen += [page.read(), node.log.read_bytes()]
    assert not [one for one in seen if PASSWORD.encode() in one or USER.encode() in one]


@pytest.mark.quick
def test_worker_dependencies_need_no_package_index(cluster, tmp_path, monkeypatch):
    """The client knows no index, and the lock has only the wheel."""
    (settings := tmp_path / "uv.toml").write_text("no-index = true")
    monkeypatch.setenv("UV_CONFIG_FILE", str(settings))
    wheel = build_wheel(tmp_path, "tiny", "7.0")
    assert ["7.0"] == list(peerdisco.map(version, [0], peer=cluster, packages=[str(wheel)]))


def test_locked_worker_dependencies_need_no_index_unless_the_job_requests_them(
    cluster, wheels, tmp_path, monkeypatch
):
    """Only the client's index has that version. A job that asks for it must not get another."""
    build_wheel(tmp_path, "lz4", "4.99")
    (settings := tmp_path / "uv.toml").write_text(
        f'no-index = true\nfind-links = ["{wheels.folder}", "{tmp_path}"]'
    )
    monkeypatch.setenv("UV_CONFIG_FILE", str(settings))
    assert ["2.0"] == list(peerdisco.map(version, [0], peer=cluster, packages=["tiny"]))
    with pytest.raises(peerdisco.PeerdiscoError, match="lz4"):
        list(peerdisco.map(version, [0], peer=cluster, packages=["tiny", "lz4"]))


def test_commands_find_the_programs_of_their_packages(node, wheels, peerdisco):
    entry = {"greet-1.0.dist-info/entry_points.txt": b"[console_scripts]\ngreet = greet:main\n"}
    wheels.add("greet", "1.0", "def main():\n    print('hello')", files=entry)
    peer, packages = node.http, ("--packages", "greet,tiny>=1,<2")
    assert "hello\n" == peerdisco("map", *packages, "greet", ":::", "a", peer=peer).stdout
    streamed = peerdisco("job", "stream", *packages, "--map", "greet", "raw://a", peer=peer)
    assert "hello" == streamed.stdout.strip()


SCRIPT = f"""
# /// script
# requires-python = ">={OTHER}"
# dependencies = ["peerdisco", "tiny<2"]
# ///
import sys, peerdisco, tiny

def where(_):
    return "%d.%d" % sys.version_info[:2]

def with_tiny(_):
    return where(_), tiny.__version__

print(*peerdisco.map(with_tiny, [0], packages="script"))
print(*peerdisco.Job().run(input=["raw://a"], map=lambda e, _: [(e, where(e))]).result())
print(*peerdisco.map(where, [0]))
try:
    peerdisco.map(with_tiny, [0])
except peerdisco.PeerdiscoError as error:
    print(error)

def inner(_):
    import tiny

try:
    list(peerdisco.map(inner, [0]))
except ImportError as error:
    print(*error.__notes__, file=sys.stderr)
"""


@pytest.mark.slow
def test_a_script_of_another_python_runs_on_bare_nodes(node, pythons, wheels, tmp_path):
    (pythons / f"python{OTHER}").symlink_to(wheels.add_python(OTHER))
    site, root = tmp_path / "site-packages", Path(peerdisco.__file__).parents[1]
    (lock := tmp_path / "lock.txt").write_text(wheels.environment("tiny==1.0", python=OTHER).lock)
    install = ("pip", "install", "-q", "--python", find_python(OTHER), "--target", site, "-r", lock)
    subprocess.run([uv.find_uv(), *install], check=True)
    (site / "packaging").symlink_to(Path(__import__("packaging").__file__).parent)
    (tmp_path / "job.py").write_text(SCRIPT)
    ours = [root, *(root / name for name in ("common", "dht_storage", "webui"))]
    variables = {
        "PYTHONPATH": os.pathsep.join(map(str, [site, *ours])),
        "PATH": f"{os.path.dirname(uv.find_uv())}{os.pathsep}{os.environ['PATH']}",
        "PEERDISCO": node.http,
    }
    command = [find_python(OTHER), tmp_path / "job.py"]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)
    *results, refusal = done.stdout.splitlines() or [""]
    assert [f"('{OTHER}', '1.0')", f"('a', '{OTHER}')", OTHER] == results, done.stderr
    assert 'it needs tiny: pass packages="same"' in refusal
    assert f"Python {OTHER} and the nodes run {jobpack.PYTHON}, so" in done.stderr
