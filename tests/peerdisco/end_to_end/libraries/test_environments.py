"""Real daemons build the environments of jobs, from a folder of wheels."""

import functools
import http.server
import os
import shutil
import sys
import threading
import time
from pathlib import Path

import pytest

import peerdisco
from peerdisco import Job, JobError, result_iterator
from peerdisco.demo.nodes import join_token_of
from tests.peerdisco.worker.processes import is_gone


@pytest.fixture(scope="module", autouse=True)
def two_versions(wheels):
    for version in ("1.0", "2.0"):
        wheels.add("tiny", version)


def version_of_tiny(line, params):
    """With a folder as `params`, it ends only when tasks of two versions run at once."""
    import tiny

    if params:
        Path(params, tiny.__version__).touch()
        while len(os.listdir(params)) < 2:
            time.sleep(0.01)
    yield tiny.__version__, 1


def prefix(line, params):
    yield sys.prefix, 1


def nesting(line, params):
    inner = Job().run(input=["raw://x"], map=version_of_tiny, params="")
    yield from result_iterator(inner.wait())


def inline(line, params):
    yield from (
        Job().run(input=["raw://x"], map=version_of_tiny, params="", runner="inline").result()
    )


def start(cluster, version, *, tasks=1, function=version_of_tiny, params="", **options):
    inputs = [f"raw://{number}" for number in range(tasks)]
    packages = [f"tiny=={version}"] if version else None
    return Job(peer=cluster).run(
        input=inputs, map=function, params=params, packages=packages, **options
    )


def keys(job):
    return [key for key, _ in result_iterator(job.wait(timeout=100))]


def builds(node):
    return node.log.read_text().count("environment_built")


def built(node):
    return sorted(node.root.glob("environments/built/*"))


@pytest.mark.slow
def test_two_package_versions_run_concurrently_and_each_is_built_once(nodes, connect_to, tmp_path):
    node = nodes("wide", "--slots", "8")
    cluster = connect_to(node)
    (both := tmp_path / "both").mkdir()
    jobs = [start(cluster, version, tasks=4, params=str(both)) for version in ("1.0", "2.0")]
    jobs.append(start(cluster, "1.0", tasks=8))
    assert [["1.0"] * 4, ["2.0"] * 4, ["1.0"] * 8] == [keys(job) for job in jobs]
    assert [sys.prefix] == keys(start(cluster, None, function=prefix))

    def of_item(_):
        import tiny

        return tiny.__version__

    items = peerdisco.map(of_item, range(3), packages=["tiny==2.0"], peer=cluster)
    assert ["2.0"] * 3 == list(items)
    assert ["2.0"] == keys(start(cluster, "2.0", function=nesting))
    assert ["2.0"] == keys(start(cluster, "2.0", function=inline))
    assert 2 == builds(node)


@pytest.mark.slow
def test_packages_same_includes_fsspec_for_inputs_and_outputs(nodes, connect_to, wheels, tmp_path):
    pytest.importorskip("fsspec")
    wheels.add_installed("fsspec")
    job = functools.partial(Job, peer=connect_to(nodes("writing")))
    options = {"map": lambda line, _: [(line.strip(), 1)], "retries": 0}
    (tmp_path / "words").write_text("ada\n")
    remote = [f"local://{tmp_path}/words"]
    assert ["ada"] == keys(job().run(input=remote, packages="same", **options))
    with pytest.raises(JobError, match=r"named 'fsspec'; install .* the job's packages="):
        job().run(input=remote, packages=[], **options).wait()

    options |= {"output": f"file://{tmp_path}/out", "output_format": "csv"}
    job().run(input=["raw://ben"], packages="same", **options).wait()
    assert ["ben,1"] == next(tmp_path.glob("out/part-*")).read_text().split()[-1:]
    with pytest.raises(JobError, match=r"peerdisco\[fsspec\].* the job's packages="):
        job().run(input=["raw://ben"], packages=[], **options).wait()


class SlowIndex(http.server.SimpleHTTPRequestHandler):
    """Holds back the wheels of `tiny` until the server is told to go on."""

    def do_GET(self):
        if "tiny" in self.path:
            self.server.is_asked.set()
            self.server.may_go_on.wait()
        super().do_GET()

    def log_message(self, *_):
        pass


@pytest.fixture
def slow_index(wheels, tmp_path):
    handler = functools.partial(SlowIndex, directory=wheels.folder)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        server.is_asked, server.may_go_on = threading.Event(), threading.Event()
        server.handle_error = lambda *_: None  # its client is killed
        server.settings = tmp_path / "uv.toml"
        url = f"http://127.0.0.1:{server.server_port}/"
        server.settings.write_text(f'no-index = true\nfind-links = ["{url}"]\n')
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        yield server
        server.may_go_on.set()
        server.shutdown()


def processes_in_environments(node):
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if os.fsencode(node.root / "environments/built") in (process / "cmdline").read_bytes():
                found.append(int(process.name))
        except OSError:
            continue
    return found


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="it looks for processes in /proc")
def test_a_node_that_is_killed_while_it_installs_builds_anew(
    nodes, connect_to, slow_index, until, monkeypatch
):
    with monkeypatch.context() as patch:
        patch.setenv("UV_CONFIG_FILE", str(slow_index.settings))
        patch.setenv("no_proxy", "127.0.0.1")
        node = nodes("killed", "--slots", "1")
    cluster = connect_to(node)
    job = start(cluster, "1.0")
    until(slow_index.is_asked.is_set, "uv asks for the wheel")
    assert [sys.prefix] == keys(start(cluster, None, function=prefix))
    until(lambda: "building an environment" in str(list(job.events())), "an event of the build")
    [half], running = built(node), processes_in_environments(node)
    (half / "of the first build").touch()
    assert running

    node.kill()
    until(lambda: all(map(is_gone, running)), "uv ends with the node")
    node.start()
    node.wait_ready()
    assert ["1.0"] == keys(job)
    assert not (half / "of the first build").exists()
    assert ([half], 1) == (built(node), builds(node))


@pytest.mark.slow
def test_an_environment_over_the_size_limit_is_evicted_when_unused(
    nodes, connect_to, until, tmp_path
):
    node = nodes("small", "--slots", "2", "--set", "environments.size_bytes_max=1M")
    cluster = connect_to(node)
    (both := tmp_path / "both").mkdir()
    waiting = start(cluster, "1.0", params=str(both))
    until((both / "1.0").exists, "the first job runs")
    first = built(node)
    assert ["2.0"] == keys(start(cluster, "2.0"))
    until(lambda: first == built(node), "the second environment is removed")
    (both / "2.0").touch()
    assert ["1.0"] == keys(waiting)
    until(lambda: not built(node), "the first one is removed")
    until(lambda: not (node.root / "environments/cache").exists(), "the cache is removed")


@pytest.mark.slow
def test_jobs_with_packages_run_only_on_nodes_with_environments_enabled(nodes, connect_to):
    """The other one needs it again after a restart, for temporary results that are lost."""
    off = nodes("off", "--no-environments")
    cluster = connect_to(off)
    with pytest.raises(JobError, match=r"on off: environments are turned off.*--no-environments"):
        keys(start(cluster, "1.0"))
    on = nodes("on", join=join_token_of(off))
    off.wait_ready(2)
    job = start(cluster, "1.0", tasks=4, temporary=True)
    assert ["1.0"] * 4 == keys(job)

    on.stop()
    shutil.rmtree(on.root / "segments")
    on.start()
    on.wait_ready(2)
    assert ["1.0"] * 4 == keys(job)
    assert 1 == builds(on)
    assert not (off.root / "environments").exists()
