"""Jobs share loaded libraries and nothing else. Small modules play the libraries."""

import os
import signal
import sys

import pytest
from msgspec.structs import replace

from peerdisco.worker.process.templates import KEPT_MAX
from tests.peerdisco.worker.processes import is_gone, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="tasks are forked on Linux only")

LIBRARY = "import os\nLOADER, THREADS = os.getpid(), os.environ['POLARS_MAX_THREADS']\nseen = []\n"


@pytest.fixture(autouse=True)
def library(tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.mktemp("site-packages")
    for name in ("polars", "pandas", "numpy"):
        (folder / f"{name}.py").write_text(f"{LIBRARY}VERSION = 1\n")
    monkeypatch.setenv("PYTHONPATH", str(folder))
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    monkeypatch.delenv("POLARS_MAX_THREADS", raising=False)
    return folder / "polars.py"


def looking(*names):
    """A map that names libraries. Of the first, it yields who loaded it, and its version."""

    def look(line, params):
        module = __import__(names[0])
        module.seen.append(line)
        yield line, (module.LOADER, module.VERSION, len(module.seen))

    return look


async def test_changes_to_a_preloaded_library_do_not_reach_the_next_job(tasks):
    class Meddler:
        def __reduce__(self):  # runs in the job's template
            return exec, ("import polars; polars.VERSION = 'changed'",)

    first = tasks.pack(looking("polars"), surroundings=Meddler())
    [(loader, version, _)] = tasks.read(await tasks.complete(first))
    assert version == "changed"
    tasks.processes.forget(first)
    assert await tasks.values(looking("polars")) == [(loader, 1, 1)]


async def test_an_isolated_job_does_not_share_preloaded_libraries(tasks):
    [(shared, _, _)] = await tasks.values(looking("polars"))
    [(own, _, _)] = await tasks.values(looking("polars"), isolated=True)
    assert own != shared


async def test_a_job_may_still_choose_its_number_of_threads(tasks):
    def choose(line, params):
        os.environ["POLARS_MAX_THREADS"] = "7"
        import polars as pl

        yield line, pl.THREADS

    await tasks.values(looking("polars"))
    assert await tasks.values(choose) == ["7"]


@pytest.mark.ci
async def test_an_imported_module_may_choose_the_number_of_threads(tasks, library):
    library.with_name("mycfg.py").write_text("import os\nos.environ['POLARS_MAX_THREADS'] = '7'\n")

    def configured(line, params):
        import mycfg  # noqa: F401 - for its effect
        import polars as pl

        yield line, pl.THREADS

    await tasks.values(looking("polars"))
    assert await tasks.values(configured) == ["7"]


async def test_a_changed_library_is_loaded_anew_while_older_jobs_go_on(tasks, library):
    older = tasks.pack(looking("polars"))
    [(loader, _, _)] = tasks.read(await tasks.complete(older))
    library.write_text(f"{LIBRARY}VERSION = 2\n")
    [(_, version, _)] = await tasks.values(looking("polars"))
    assert version == 2
    assert tasks.read(await tasks.complete(older)) == [(loader, 1, 1)]
    tasks.processes.forget(older)
    await until(lambda: is_gone(loader))


@pytest.mark.ci
async def test_a_library_is_loaded_anew_after_anything_was_installed(tasks, library):
    [(before, _, _)] = await tasks.values(looking("polars"))
    library.with_name("optional-1.0.dist-info").mkdir()
    [(after, _, _)] = await tasks.values(looking("polars"))
    assert after != before


@pytest.mark.ci
async def test_a_shared_library_takes_nothing_of_a_jobs_memory(tasks, library):
    library.write_text("TABLES = bytes(200 << 20)\n")

    def allocate(line, params):
        yield "polars", len(bytes(10 << 20))
        try:
            bytes(132 << 20)  # the limit, and the slack of polars
        except MemoryError:
            yield "polars", "refused"

    pack = tasks.pack(allocate)
    request = tasks.request(pack)
    limited = replace(request, assignment=replace(request.assignment, memory_bytes=100 << 20))
    assert tasks.read(await tasks.answer(await tasks.start(pack), limited)) == [10 << 20, "refused"]


async def test_only_the_most_recent_library_templates_are_kept(tasks):
    loaders = []
    for names in (["polars"], ["numpy"], ["pandas"], ["polars", "numpy"])[: KEPT_MAX + 1]:
        pack = tasks.pack(looking(*names))
        loaders.append(tasks.read(await tasks.complete(pack))[0][0])
        tasks.processes.forget(pack)
    await until(lambda: is_gone(loaders[0]))
    assert not any(map(is_gone, loaders[1:]))


@pytest.mark.ci
async def test_jobs_continue_after_their_library_template_is_killed(tasks):
    pack = tasks.pack(looking("polars"))
    [(loader, _, _)] = tasks.read(await tasks.complete(pack))
    os.kill(loader, signal.SIGKILL)
    await until(lambda: is_gone(loader))
    [other] = tasks.read(await tasks.complete(pack))
    assert await tasks.values(looking("polars")) == [other]


async def test_a_library_with_threads_is_not_forked(tasks, library):
    start = "import threading as t\nt.Thread(target=t.Event().wait, daemon=True).start()\n"
    library.write_text(f"{LIBRARY}{start}VERSION = 1\n")
    for _ in range(2):
        completed = await tasks.complete(tasks.pack(looking("polars")))
        assert "started threads" in completed.outcome.warnings[0]
