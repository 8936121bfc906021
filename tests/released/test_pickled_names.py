"""Job packs and results name modules. What a program of a release may have pickled stays there."""

import importlib
import json
import os
import subprocess
import sys
from pathlib import Path
from types import ModuleType, SimpleNamespace

import cloudpickle
import pytest

import peerdisco.spec
import peerdisco.util
from peerdisco.program import class_ids
from peerdisco.program.pickling import dumps
from peerdisco.worker.loading import PlainLoader
from tests.released.nodes import LAST, ROOT, environment

pytestmark = pytest.mark.ci

PLACES = {
    "peerdisco.client.async_ddfs": ["AsyncDDFS"],
    "peerdisco.client.cluster": ["Cluster"],
    "peerdisco.client.ddfs": ["DDFS"],
    "peerdisco.client.errors": ["JobError", "NotFound"],
    "peerdisco.client.filesystem": ["DDFSFileSystem"],
    "peerdisco.client.job": ["Job"],
    "peerdisco.client.jobs.future": ["as_completed"],
    "peerdisco.client.resolve": ["connect"],
    "peerdisco.client.results": ["result_iterator", "ResultUrls"],
    "peerdisco.client.submitting.stages": ["Stage"],
    "peerdisco.client.tagging.tagnames": ["InvalidTag"],
    "peerdisco.dataflow.columns.columns": ["Columns"],
    "peerdisco.dataflow.records": ["chain_reader", "read_records"],
    "peerdisco.dataflow.texts.csv_rows": ["csv_reader"],
    "peerdisco.disco.job": ["Job", "JobError"],
    "peerdisco.disco.nodes": ["prepare"],
    "peerdisco.disco.stageless": ["_nothing", "_write"],
    "peerdisco.disco.worker.classic.external": ["Program"],
    "peerdisco.disco.worker.files": ["described_stream", "nothing"],
    "peerdisco.disco.worker.stages": ["_done", "_init", "_process", "_run"],
    "peerdisco.functions.commands": [
        "Command",
        "MapCommand",
        "ReduceCommand",
        "text_output_stream",
    ],
    "peerdisco.functions.params": ["Params"],
    "peerdisco.functions.readers": ["arrow_reader", "file_reader", "json_reader", "parquet_reader"],
    "peerdisco.functions.ready": ["nop_map", "nop_reduce", "sum_combiner", "sum_reduce"],
    "peerdisco.functions.streams": ["gzip_reader", "plain_output_stream", "task_input_stream"],
    "peerdisco.functions.task": ["get", "put", "this_partition"],
    "peerdisco.program.windows": ["find_attribute", "load_client_path"],
    "peerdisco.util": ["kvgroup"],
}


@pytest.mark.parametrize("module", PLACES)
def test_names_are_pickled_with_the_modules_of_earlier_releases(module):
    """Nodes of these must load new packs, too, so an alias at the old place is not enough."""
    loaded = importlib.import_module(module)
    assert {module} == {getattr(loaded, name).__module__ for name in PLACES[module]}


def test_a_pickled_function_names_no_internal_module_for_an_attribute_of_that_name():
    function = eval("lambda params: (peerdisco.util, params.spec)", {"peerdisco": peerdisco})
    assert b"peerdisco.spec" in cloudpickle.dumps(function)
    assert b"peerdisco.spec" not in dumps(function)
    assert b"peerdisco.util" in dumps(function)


def test_a_blocked_import_among_the_submodules_is_no_obstacle(monkeypatch):
    monkeypatch.setitem(sys.modules, "json.blocked", None)
    assert dumps(eval("lambda text: json.loads(text).blocked", {"json": json}))


@pytest.mark.parametrize("load", [class_ids.loads, lambda data: PlainLoader().load(data, ())])
def test_a_function_loads_whose_pickle_names_a_module_that_has_moved(load, monkeypatch):
    function = eval("lambda params: (peerdisco, params.sizes)", {"peerdisco": peerdisco})
    with monkeypatch.context() as earlier_release:
        earlier_release.setitem(sys.modules, "peerdisco.sizes", ModuleType("peerdisco.sizes"))
        data = cloudpickle.dumps(function)
    with pytest.raises(ModuleNotFoundError):
        cloudpickle.loads(data)
    assert (peerdisco, 7) == load(data)(SimpleNamespace(sizes=7))


PUBLIC = """
import importlib, inspect, json, pkgutil, peerdisco.disco
found = pkgutil.walk_packages(peerdisco.disco.__path__, "peerdisco.disco.")
modules = ["peerdisco", "peerdisco.functions", "peerdisco.util", *(one.name for one in found)]
pickled = {}
for module in (importlib.import_module(name) for name in modules if "__main__" not in name):
    for name in getattr(module, "__all__", ()):
        value = getattr(module, name)
        if (inspect.isclass(value) or inspect.isfunction(value)) and "<" not in value.__qualname__:
            pickled[f"{module.__name__}.{name}"] = f"{value.__module__}:{value.__qualname__}"
print(json.dumps(pickled))
"""
MISSING = """
import json, pkgutil, sys
missing = []
for name in json.load(sys.stdin):
    try:
        pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        missing.append(name)
print(json.dumps(missing))
"""


@pytest.mark.slow
def test_a_release_and_this_code_load_each_others_pickles_of_public_names(source_of):
    release = source_of(LAST)

    def run(source, program, given=None):
        variables = {**os.environ, **environment(source)}
        command = [sys.executable, "-c", program]
        return json.loads(
            subprocess.check_output(command, input=json.dumps(given), env=variables, text=True)
        )

    old, new = run(release, PUBLIC), run(ROOT, PUBLIC)
    shared = sorted(old.keys() & new.keys())
    assert len(shared) > 100
    assert [] == run(release, MISSING, [new[name] for name in shared])
    assert [] == run(ROOT, MISSING, [old[name] for name in shared])


@pytest.mark.slow
def test_a_pack_of_every_kind_pickles_exactly_the_saved_names(nodes, tmp_path):
    """Nodes and clients of the last release pickle these names, so they must stay where they are.

    Schedules store the first two names for good. A new name needs an entry in `jobpack._NEW_NAMES`,
    so that its packs never reach a node of the last release.
    """
    formats = ("deltalake", "openpyxl", "pyiceberg", "warcio", "xlrd")
    for library in ("duckdb", "pandas", "psycopg", *formats):
        pytest.importorskip(library)
    here = Path(__file__).parent
    variables = {**os.environ, "PEERDISCO": nodes[0].address, "PYTHONSAFEPATH": "1"}
    command = [sys.executable, here / "every_pack.py"]
    pickled = subprocess.check_output(command, cwd=tmp_path, env=variables, text=True)
    assert pickled.splitlines() == (here / "pack_names.txt").read_text().splitlines()
