"""Environments with real uv and real workers, from a folder of wheels."""

import asyncio
import contextlib
import os
import shutil
import socket
import subprocess
import sys

import msgspec
import pytest

from peerdisco import jobpack, native
from peerdisco.host import uv
from peerdisco.host.environments import HostEnvironments
from peerdisco.host.environments.building import environment_name
from peerdisco.host.environments.folders import Folders
from peerdisco.host.environments.interpreters import find_python
from peerdisco.host.environments.programs import redact, run_program
from peerdisco.jobpack import PYTHON
from peerdisco.machine import EnvironmentsConfig, NoEnvironment
from peerdisco.messages import Environment, JobSpec, Wheel
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from tests.peerdisco.worker.processes import Tasks, is_gone, until

HASH = f"--hash=sha256:{'0' * 64}"


class Node:
    """The environments of a data directory, and the blobs that they can read."""

    def __init__(self, root):
        self.root = root
        self.blobs = {}
        self.lines = []

    @contextlib.asynccontextmanager
    async def running(self, niceness=0, **limits):
        self.environments = HostEnvironments(
            self.root, EnvironmentsConfig(**limits), niceness=niceness
        )
        service = asyncio.ensure_future(self.environments.run())
        try:
            yield
        finally:
            service.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await service

    def prepare(self, environment):
        return self.environments.prepare(environment, self._read, self.lines.append)

    async def use(self, environment):
        async with self.prepare(environment) as prepared:
            return prepared

    async def failure(self, environment):
        with pytest.raises(NoEnvironment) as raised:
            await self.use(environment)
        return str(raised.value)

    async def task(self, environment, function):
        """The outcome of a task in that environment, and what its function has yielded."""
        async with self.prepare(environment) as prepared:
            tasks = Tasks(self.root)
            tasks.processes = prepared.processes
            completed = await tasks.complete(pack := tasks.pack(function))
            prepared.processes.forget(pack)
            return completed.outcome, tasks.read(completed)

    def bringing(self, environment, files, *, is_complete):
        wheels = []
        for file in files:
            blob = f"{len(self.blobs):064x}"
            self.blobs[blob] = file.read_bytes()
            wheels.append(Wheel(file.name, f"blob:{blob}", len(self.blobs[blob])))
        return msgspec.structs.replace(environment, wheels=tuple(wheels), is_complete=is_complete)

    @property
    def builds(self):
        return sum(line.startswith("building") for line in self.lines)

    def folder(self, environment):
        return self.root / "environments/built" / environment_name(environment)

    @contextlib.asynccontextmanager
    async def _read(self, blob):
        async def pieces():
            yield self.blobs[blob]

        async with contextlib.aclosing(pieces()) as opened:
            yield opened


@pytest.fixture
def node(tmp_path):
    (tmp_path / "data").mkdir()
    return Node(tmp_path / "data")


@pytest.fixture(scope="module")
def tiny(wheels):
    """An environment with a library, which has a command."""
    script = b"[console_scripts]\ntiny-command = tiny:main\n"
    files = {"tiny-1.0.dist-info/entry_points.txt": script}
    wheels.add("tiny", "1.0", "def main(): print(__version__)", files=files)
    return wheels.environment("tiny==1.0")


@pytest.fixture
def silent_index(wheels, monkeypatch):
    """An index with a password, which never responds."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.delenv("UV_CONFIG_FILE")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        monkeypatch.setenv("UV_NO_CONFIG", "1")
        address = f"127.0.0.1:{server.getsockname()[1]}"
        monkeypatch.setenv("UV_INDEX_URL", f"http://ada:sesame@{address}/t0ken/simple")
        yield server


def surroundings(line, params):
    import importlib.util
    import multiprocessing

    import tiny

    code = "import peerdisco, tiny; print(tiny.__version__)"
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        prefix = pool.apply(eval, ("__import__('sys').prefix",))
    yield "library", (tiny.__version__, os.path.exists(tiny.__spec__.cached))
    yield "of the node", [importlib.util.find_spec(name) for name in ("pytest", "on_its_path")]
    yield "command", subprocess.check_output(["tiny-command"], text=True)
    yield "python", subprocess.check_output([sys.executable, "-c", code], text=True)
    yield "spawned", prefix == sys.prefix
    yield "compiled", not native.missing


def parent_of_workers(line, params):
    yield line, os.getppid()


async def test_workers_see_the_environment_and_peerdisco_alone(node, tiny, tmp_path, monkeypatch):
    (tmp_path / "on_its_path.py").touch()
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    (tmp_path / "pyproject.toml").write_text('[tool.uv]\nrequired-version = "<0.1"\n')
    (tmp_path / "uv.toml").write_text('required-version = "<0.1"\n')
    monkeypatch.chdir(tmp_path)
    async with node.running():
        await asyncio.gather(*(node.use(tiny) for _ in range(32)))
        assert 1 == len(set(map(id, await asyncio.gather(node.use(tiny), node.use(tiny)))))
        assert any(line.startswith("uv: Installed") for line in node.lines)
        node.lines.clear()
        _, found = await node.task(tiny, surroundings)
        assert [("1.0", True), [None, None], "1.0\n", "1.0\n", True, not native.missing] == found
        prepared = await node.use(tiny)
    assert ("1.0", sys.version.split()[0]) == (prepared.versions["tiny"], prepared.python)
    assert [] == node.lines


@pytest.mark.slow
async def test_another_python_has_the_compiled_module_too(node, wheels):
    wheels.add_python(minor := "3.14" if PYTHON == "3.15" else "3.15")
    environment = wheels.environment(python=minor)
    async with node.running():
        assert (await node.use(environment)).python.startswith(f"{minor}.")
    code = "from peerdisco import native; print(native.loops is None)"
    command = [node.folder(environment) / "bin/python", "-P", "-c", code]
    assert (0, (str(native.loops is None),)) == await run_program(command, node.root, {})


async def test_the_workers_of_an_environment_have_the_niceness_of_tasks(node, tiny):
    def report(line, params):
        import os

        yield line, os.nice(0)

    async with node.running(niceness=19):
        _, values = await node.task(tiny, report)
    assert values == [19]


async def test_a_worker_outside_the_environment_refuses_the_job(tasks, tiny):
    spec = JobSpec("job", "", (StageSpec("map", Grouping.SPLIT),), (), 1, PYTHON, environment=tiny)
    (tasks.root / "pack").write_bytes(jobpack.build(spec, {"map": parent_of_workers}))
    completed = await tasks.complete("pack")
    assert "not started in the job's environment" in completed.outcome.error.message


@pytest.mark.slow
async def test_an_environment_outlives_its_node_unless_it_is_broken(node, tiny, monkeypatch):
    async with node.running(warm_idle_s=0.0):
        _, [parent] = await node.task(tiny, parent_of_workers)
        await until(lambda: is_gone(parent))
    (node.root / "environments/own/peerdisco/__init__.py").write_text("an older release")
    monkeypatch.setenv("PEERDISCO_NATIVE", "no")
    async with node.running(warm_max=0):
        outcome, [parent] = await node.task(tiny, parent_of_workers)
        assert "without the compiled module, which is slower" in str(outcome)
        assert 1 == node.builds
        await until(lambda: is_gone(parent))
        shutil.rmtree(next(node.folder(tiny).glob("lib/*/site-packages/msgspec")))
        await node.task(tiny, parent_of_workers)
    assert 2 == node.builds


@pytest.mark.ci
@pytest.mark.slow
async def test_wheels_that_come_as_blobs_need_no_index(node, wheels, tiny, silent_index):
    files = [file for file in wheels.folder.iterdir() if file.name.split("-")[0] in tiny.lock]
    files += wheels.folder.glob("typing_extensions*")
    brought = node.bringing(tiny, files, is_complete=True)
    foreign = Wheel("tiny-1.0-cp311-abi3-win_amd64.whl", f"blob:{'f' * 64}", 1)
    async with node.running():
        lost = msgspec.structs.replace(brought, wheels=(Wheel(files[0].name, foreign.url, 1),))
        failure, prepared = await asyncio.gather(
            node.failure(lost),
            node.use(msgspec.structs.replace(brought, wheels=(*brought.wheels, foreign))),
        )
    assert f"cannot fetch {files[0].name} from DDFS" in failure
    assert "1.0" == prepared.versions["tiny"]


async def test_a_failed_build_says_why_and_is_tried_again_later(node, wheels, tmp_path):
    file = wheels.add("mine", "1.0")
    environment = wheels.environment("mine==1.0")
    file = file.rename(tmp_path / file.name)
    wheels.add("mine", "1.0", "of_another_hash = True")
    async with node.running():
        failures = await asyncio.gather(node.failure(environment), node.failure(environment))
        assert all("Hash mismatch" in one and "mine" in one for one in failures)
        await until(lambda: not node.folder(environment).exists())
        prepared = await node.use(node.bringing(environment, [file], is_complete=False))
    assert "1.0" == prepared.versions["mine"]


@pytest.mark.slow
async def test_worker_libraries_missing_from_the_lock_are_copied_from_the_node(node, wheels, tiny):
    lock = "".join(line for line in tiny.lock.splitlines(True) if "msgspec" not in line)
    async with node.running():
        prepared = await node.use(Environment(PYTHON, lock))
    assert "msgspec" in prepared.versions


async def test_builds_queue_are_cancelled_when_unwanted_and_time_out(node, silent_index):
    one, two = (Environment(PYTHON, f"{name}==1 {HASH}\n") for name in ("one", "two"))
    async with node.running(builds_max=1, build_timeout_s=3.0):
        first = asyncio.ensure_future(node.use(one))
        await until(lambda: node.builds)
        second = asyncio.ensure_future(node.failure(two))
        await until(lambda: "waiting for the environments" in node.lines[-1])
        assert 1 == node.builds
        first.cancel()
        assert "not built within 3 s" in await second
        assert 2 == node.builds


@pytest.mark.ci
async def test_credentials_of_the_index_appear_nowhere(node, silent_index, monkeypatch):
    silent_index.close()
    monkeypatch.setenv("UV_HTTP_RETRIES", "0")
    async with node.running():
        failure = await node.failure(Environment(PYTHON, f"one==1 {HASH}\n"))
    assert "127.0.0.1" in failure
    assert not [word for word in ("sesame", "t0ken", "ada:") if word in f"{failure}{node.lines}"]
    monkeypatch.setenv("UV_INDEX_OURS_PASSWORD", "open sesame")
    assert "it is ****" == redact("it is open sesame")


@pytest.mark.quick("environment0-invalid Python version")
@pytest.mark.parametrize(
    ("environment", "reason"),
    [
        (Environment("../3.11", ""), "invalid Python version"),
        (Environment(PYTHON, "one==1\n"), "invalid line"),
        (Environment(PYTHON, f"peerdisco==1 {HASH}\n"), "a package other than peerdisco"),
        (Environment(PYTHON, "", (Wheel("a/b-1-py3-none-any.whl", "", 0),)), "invalid name"),
        (Environment("3.99", ""), "so that python3.99 is on the node's PATH"),
    ],
)
async def test_what_cannot_be_built_is_explained(node, wheels, environment, reason):
    async with node.running():
        assert reason in await node.failure(environment)


@pytest.mark.quick
async def test_the_error_for_a_missing_uv_names_the_extra_to_install(node, monkeypatch):
    monkeypatch.setitem(sys.modules, "uv", None)
    monkeypatch.setenv("PATH", "")
    async with node.running():
        assert uv.MISSING == await node.failure(Environment(PYTHON, ""))
    assert ".[packages]" in uv.MISSING


@pytest.mark.quick
async def test_only_a_python_with_the_gil_is_found(tmp_path, monkeypatch):
    """The interpreters are this one, which is told to be another."""
    for folder, flags in (("free", "t"), ("usual", "")):
        (file := tmp_path / folder / "python3.99").parent.mkdir()
        pose = f"import sys; sys.version_info = 3, 99; sys.abiflags = {flags!r}"
        pose += f"; sys._base_executable = {folder!r}"
        file.write_text(f'#!/bin/sh\nexec {sys.executable} -c "{pose}$4"\n')
        file.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}/free:{tmp_path}/usual")
    assert "usual" == await find_python("3.99", tmp_path)


@pytest.mark.quick
async def test_cancelling_a_program_kills_its_children(tmp_path):
    lines = []
    command = ["sh", "-c", "sleep 60 & echo $!; wait"]
    running = asyncio.ensure_future(run_program(command, tmp_path, os.environ, lines.append))
    await until(lambda: lines)
    running.cancel()
    await asyncio.wait([running])
    await until(lambda: is_gone(int(lines[0])))


def folders_with(root, *names):
    """Finished environments of a megabyte each; the first was not used for longest."""
    folders = Folders(root)
    for used_at, name in enumerate(names, 1):
        folders.path_of(name).mkdir(parents=True)
        (folders.path_of(name) / "library").write_bytes(os.urandom(1 << 20))
        (folders.path_of(name) / "finished").touch()
        os.utime(folders.path_of(name) / "finished", (used_at, used_at))
    folders.cache.mkdir()
    return folders


@pytest.mark.quick
def test_eviction_is_least_recently_used_and_spares_environments_in_use(tmp_path):
    folders = folders_with(tmp_path, "a", "b", "c", "d", "e")
    (folders.cache / "shared").hardlink_to(folders.path_of("e") / "library")
    assert [] == folders.surplus([], 5500 << 10).names
    assert ["b", "a"] == folders.surplus([], 4500 << 10).names
    assert ["c", "b"] == folders.surplus(["a"], 4500 << 10).names
    folders.touch("b")
    assert ["c", "a"] == folders.surplus([], 4500 << 10).names


@pytest.mark.quick
async def test_startup_deletes_an_unfinished_environment_and_the_cache(node):
    folders = folders_with(node.root, "3.12-whole", "3.13-half")
    (folders.path_of("3.13-half") / "finished").unlink()
    for minor in ("3.12", "3.13"):
        (folders.pythons / minor).mkdir(parents=True)
    async with node.running():
        await until(lambda: not folders.path_of("3.13-half").exists())
        await until(lambda: not any(folders.home.glob("trash/*")))
    left = sorted(str(path.relative_to(folders.home)) for path in folders.home.glob("*/*"))
    assert ["built/3.12-whole", "pythons/3.12"] == left
    assert not folders.cache.exists()
