"""Which libraries a job imports, and which of them a machine has."""

import importlib
import importlib.metadata
import pickle
import platform
import subprocess
import sys
from functools import partial
from pathlib import Path

import cloudpickle
import pytest

from peerdisco import jobpack
from peerdisco.disco.nodes import ProcessSetup
from peerdisco.disco.worker import Worker
from peerdisco.functions import parquet_reader
from peerdisco.host.processes.installation import HostInstallation
from peerdisco.items.blocks import BlockMaker
from peerdisco.messages import Environment, Library, Need
from peerdisco.program.distributions import find, normalise_name
from peerdisco.program.libraries import lacking_in, with_requirements
from peerdisco.worker.process.libraries import Libraries, libraries_of

STAGES = jobpack.classic_stages(maps=True, reduces=False, partitions=0)
SOURCE = """
class Thing: pass
def function(*_): pass
def closure():
    return lambda *_: 1
"""
FILES = {
    "imaging/__init__.py": SOURCE,
    "Pillow_Like-9.0.dist-info/METADATA": (
        "Name: Pillow_Like\nVersion: 9.0\nRequires-Dist: Debian (>=1)\n"
        "Requires-Dist: cloud-store; extra == 'all'\n\nRequires-Dist: cloud-queue\n"
    ),
    "Pillow_Like-9.0.dist-info/RECORD": "imaging/__init__.py,,\n",
    "debyaml.py": "raise AssertionError('it was imported')",
    "Debian-6.0.egg-info/PKG-INFO": "Name: Debian\nVersion: 6.0\n",
    "Debian-6.0.egg-info/top_level.txt": "debyaml\n",
    "Debian-6.0.egg-info/requires.txt": "old>=1\n\n[docs]\ncloud-queue\n",
    "old.py": "",
    "old-0.5-py3.11.egg-info": "Name: old\nVersion: 0.5\n",
    "bare.py": SOURCE,
    "cloudy/store/__init__.py": SOURCE,
    "cloud_store-2.0.dist-info/METADATA": "Name: cloud-store\nVersion: 2.0\n",
    "cloud_store-2.0.dist-info/RECORD": "cloudy/store/__init__.py,,\n",
    "cloudy/queue.py": "",
    "cloud_queue-3.0.dist-info/METADATA": "Name: cloud-queue\nVersion: 3.0\n",
    "cloud_queue-3.0.dist-info/RECORD": "cloudy/queue.py,,\n",
}
IMAGING = partial(Library, "imaging", "pillow-like", "9.0")


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A folder with these libraries, and beside it one for the program's own modules."""
    write(tmp_path / "site-packages", FILES)
    write(tmp_path / "own", {"helper.py": "import bare\ndef f():\n    import old\n    bare.Thing"})
    monkeypatch.syspath_prepend(tmp_path / "own")
    monkeypatch.syspath_prepend(tmp_path / "site-packages")
    yield tmp_path / "site-packages"
    for name in ("imaging", "bare", "cloudy", "cloudy.store", "helper"):
        sys.modules.pop(name, None)


def libraries(**functions):
    return jobpack.parse(jobpack.build(jobpack.new_spec("a", STAGES, {}), functions)).spec.libraries


def test_every_installed_module_has_the_distribution_that_python_names():
    installed = importlib.metadata.packages_distributions()
    # An editable installation has only data there, which newer Pythons take for the package.
    installed.pop("peerdisco_sim", None)
    for module, names in installed.items():
        if module.isidentifier() and (found := find(module)) and found.file:
            known = {(normalise_name(name), importlib.metadata.version(name)) for name in names}
            assert found.distribution[:2] in known, module


@pytest.mark.ci
def test_a_job_without_imports_lists_no_libraries():
    def mapper(line, params):
        import json

        from peerdisco.functions import Task

        yield json.loads(line), Task.host

    assert () == libraries(map=mapper, params=[Path(), len, partial(int)])


@pytest.mark.parametrize(
    "source",
    ["imaging", "imaging.Thing", "[imaging.Thing()]", "imaging.function", "imaging.closure()"],
)
def test_a_library_is_required_exactly_if_unpickling_fails_without_it(site, source):
    value = eval(source, {"imaging": importlib.import_module("imaging")})
    data, found = cloudpickle.dumps(value), libraries(params=value)
    sys.modules["imaging"] = None
    try:
        pickle.loads(data)
    except ImportError:
        assert (IMAGING(Need.LOAD),) == found
    else:
        assert () == found


@pytest.mark.quick
def test_imports_inside_functions_are_found_without_importing_them(site):
    def mapper(line, params):
        import absent.inner
        import debyaml
        import helper
        from cloudy import queue

        return absent, debyaml, helper, queue

    assert (
        Library("absent"),
        Library("bare", need=Need.LOAD),  # the helper is sent whole
        Library("cloudy.queue", "cloud-queue", "3.0"),
        Library("debyaml", "debian", "6.0"),
        IMAGING(),
        Library("old", "old", "0.5"),
    ) == libraries(map=mapper, required_modules=("imaging", "helper"))


@pytest.mark.quick
def test_a_library_that_the_job_may_provide_is_not_required_on_nodes(site):
    thing = importlib.import_module("imaging").Thing
    assert (IMAGING(),) == libraries(params=thing, required_files={"lib/imaging.py": b""})


@pytest.mark.quick
def test_a_disco_job_may_find_its_libraries_on_its_own_pythonpath(site):
    thing, default = importlib.import_module("imaging").Thing, Worker().jobenvs(None)
    assert (IMAGING(Need.LOAD),) == libraries(surroundings=ProcessSetup((), default), params=thing)
    setup = ProcessSetup((), {"PYTHONPATH": f"{default['PYTHONPATH']}:/opt/shared"})
    assert (IMAGING(),) == libraries(surroundings=setup, params=thing)


@pytest.mark.quick
def test_a_library_is_reported_missing_only_if_no_locked_package_could_provide_it(site):
    def lacks(*names, need=Need.LOAD):
        return bool(lacking_in("".join(f"{one}==1\n" for one in names), [IMAGING(need)]))

    assert lacks("old", "debian")
    assert not lacks("old", need=Need.ITEMS)
    assert not any(lacks("old", one) for one in ("pillow-like", "pillow-simd", "unknown"))


@pytest.mark.ci
def test_builtin_arrow_readers_and_formats_list_pyarrow():
    for options in ({"map_reader": partial(parquet_reader)}, {"output_format": "parquet"}):
        found = {one.module: one.need for one in libraries(**options)}
        assert {"numpy": Need.RUN, "pyarrow": Need.RUN} == found


@pytest.mark.ci
def test_libraries_of_a_map_function_and_of_its_items_have_different_need_levels(site):
    function = importlib.import_module("imaging").function
    item = importlib.import_module("cloudy.store").Thing()
    maker = BlockMaker(None, {})
    pack = maker.pack("a", maker.of_items(function, [(1,), (item,)]))
    of_items = Library("cloudy.store", "cloud-store", "2.0", Need.ITEMS)
    assert (of_items, IMAGING(Need.LOAD)) == jobpack.parse(pack).spec.libraries


@pytest.mark.ci
def test_nodes_load_the_library_of_a_large_item_once_for_all_processes(tmp_path):
    numpy = pytest.importorskip("numpy")
    maker = BlockMaker(lambda _: "blob:b3-" + "0" * 64, {})
    pack = tmp_path / "pack"
    pack.write_bytes(maker.pack("a", maker.of_items(len, [(numpy.zeros(1 << 20),)])))
    assert Libraries(("numpy",), are_shared=True) == libraries_of(pack)


def preloaded(folder, **functions):
    (folder / "pack").write_bytes(jobpack.build(jobpack.new_spec("a", STAGES, {}), functions))
    return libraries_of(folder / "pack")


@pytest.mark.ci
def test_scikit_learn_is_preloaded_for_its_objects_but_not_for_its_name(tmp_path):
    model = pytest.importorskip("sklearn.linear_model").Ridge()
    assert "sklearn.model_selection" in preloaded(tmp_path, params=model).modules
    assert not preloaded(tmp_path, map=lambda line, params: line == "sklearn").modules
    for item in model, (model, bytes(1 << 22)):
        maker = BlockMaker(lambda _: "blob:b3-" + "0" * 64, {})
        (tmp_path / "pack").write_bytes(maker.pack("a", maker.of_items(id, [(item,)])))
        assert "sklearn.model_selection" in libraries_of(tmp_path / "pack").modules


@pytest.mark.quick("1")
@pytest.mark.parametrize("rows", [1, 400_000])
def test_column_names_of_a_table_do_not_prevent_sharing_preloaded_libraries(site, rows):
    frame = pytest.importorskip("pandas").DataFrame({"imaging": range(rows), "bare": 0.5})
    value = frame, list(frame), "environ > 1"
    for functions in (
        {"params": (value, "isolated")},
        {"map": lambda line, params: value[0].imaging},
        {"map": partial(print, value)},
    ):
        assert preloaded(site.parent, **functions).are_shared


def test_other_code_beside_a_table_prevents_sharing_preloaded_libraries(site):
    table = pytest.importorskip("numpy").zeros(1 << 20)
    for functions in (
        {"params": (table, importlib.import_module("imaging").Thing())},
        {"params": (table, "bare"), "map": lambda _, params: importlib.import_module(params[1])},
        {"params": (table, lambda: sys.path.append("lib"))},
        {"params": table, "required_modules": ("bare",)},
        {"params": table, "isolated": True},
    ):
        assert Libraries(("numpy",), are_shared=False) == preloaded(site.parent, **functions)


def test_a_job_that_uses_pillow_shares_preloaded_libraries(tmp_path):
    numpy, image = pytest.importorskip("numpy"), pytest.importorskip("PIL.Image")
    assert preloaded(tmp_path, map=lambda line, _: numpy.asarray(image.open(line))).are_shared


@pytest.mark.ci
def test_duckdb_is_preloaded_and_shared_between_jobs(tmp_path):
    duckdb = pytest.importorskip("duckdb")
    found = preloaded(tmp_path, map=lambda line, params: duckdb.sql(line))
    assert Libraries(("duckdb",), are_shared=True) == found


@pytest.mark.quick
def test_requirements_are_followed_but_not_extras(site):
    versions = with_requirements([IMAGING(), Library("bare"), Library("absent")])
    assert versions.pop("bare").startswith("crc32:")
    assert {"debian": "6.0", "old": "0.5", "pillow-like": "9.0"} == versions


@pytest.mark.ci
async def test_a_node_finds_the_libraries_that_a_new_worker_could_import(tmp_path, monkeypatch):
    folder = tmp_path / "not-yet-there"
    monkeypatch.setenv("PYTHONPATH", str(folder))
    node = HostInstallation(tmp_path)
    wanted = [Library(name) for name in ("bare", "cloudy.new", "cloudy.queue", "debyaml")]
    write(tmp_path, {"bare.py": "# in the data directory"})
    assert {} == await node.find(wanted)
    write(folder, FILES | {"sitecustomize.py": "print('[{hello', end='')"})
    assert {"bare": "", "cloudy.queue": "3.0", "debyaml": "6.0"} == await node.find(wanted)
    write(folder, {"cloudy/new.py": ""})
    assert "cloudy.new" in await node.find(wanted)
    expected = {"python": platform.python_version(), "debian": "6.0", "old": "0.5"}
    assert expected == await node.versions([Library("debyaml")])


@pytest.mark.quick
async def test_another_python_is_refused_unless_the_job_has_an_environment():
    spec = jobpack.JobSpec("a", "", STAGES, (), 0, "3.99")
    with pytest.raises(jobpack.PythonMismatch, match='packages="same"'):
        await jobpack.read_spec(jobpack.build(spec, {}))
    spec = jobpack.JobSpec("a", "", STAGES, (), 0, "3.99", environment=Environment("3.99", ""))
    assert "3.99" == (await jobpack.read_spec(jobpack.build(spec, {}))).python


@pytest.mark.quick
async def test_an_unsupported_python_is_refused_once_the_last_node_with_it_is_gone():
    spec = jobpack.JobSpec("a", "", STAGES, (), 0, "3.13", environment=Environment("3.13", ""))
    pack = jobpack.build(spec, {})
    assert "3.13" == (await jobpack.read_spec(pack, lambda: ["3.11", "3.14"])).python
    with pytest.raises(jobpack.RetiredPython, match=r"Submit it with Python 3\.14 or later"):
        await jobpack.read_spec(pack, lambda: ["3.14"])


@pytest.mark.quick
def test_running_workers_find_what_is_installed_into_new_folders(tmp_path):
    """The user's first library, an editable one, and one in a new folder of PYTHONPATH."""
    program = """if True:
        import pathlib, site
        from peerdisco.worker.process.search_path import SearchPath
        site.ENABLE_USER_SITE = True
        path = SearchPath()
        user, here = pathlib.Path(site.getusersitepackages()), pathlib.Path.cwd()
        for file in (user / "first.py", here / "src/edited.py", here / "named/third.py"):
            file.parent.mkdir(parents=True)
            file.touch()
        (user / "edited.pth").write_text(str(here / "src"))
        path.refresh()
        import first, edited, third
    """
    variables = {"PYTHONUSERBASE": str(tmp_path / "user"), "PYTHONPATH": str(tmp_path / "named")}
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, env=variables, check=True)
