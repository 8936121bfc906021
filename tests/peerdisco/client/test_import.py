"""The cost of imports: programs load only what they use."""

import builtins
import subprocess
import sys
import tomllib
from inspect import signature
from pathlib import Path

import pytest

import peerdisco

pytestmark = pytest.mark.ci

ROOT = Path(__file__).parents[3]


def loaded_by(statement):
    code = f"{statement}\nimport sys\nprint(*sys.modules)"
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, cwd=ROOT
    )
    return set(done.stdout.split())


def test_the_package_itself_loads_nothing():
    loaded = loaded_by("import peerdisco")
    assert not loaded & {"peerdisco.client", "msgspec", "aiohttp", "asyncio", "click"}


def test_the_client_needs_no_web_server_and_no_cryptography():
    loaded = loaded_by("from peerdisco import Job, DDFS, result_iterator")
    assert "peerdisco.client.job" in loaded
    assert not loaded & {"aiohttp", "asyncio", "jinja2", "cryptography", "rich", "click", "joblib"}


def test_the_version_command_loads_only_click():
    loaded = loaded_by(
        "import sys\nfrom peerdisco.cli.start import peerdisco\n"
        "peerdisco(['version'], standalone_mode=False)"
    )
    assert not loaded & {"aiohttp", "rich", "http.client", "cryptography", "peerdisco.client"}


def test_connecting_and_listing_tags_load_no_code_for_jobs_or_records():
    loaded = loaded_by("from peerdisco import DDFS, connect")
    assert not loaded & {"peerdisco.client.job", "peerdisco.dataflow"}


def test_every_public_name_can_be_imported():
    for name in peerdisco.__all__:
        assert getattr(peerdisco, name) is not None
    for name in peerdisco.client.__all__:
        assert getattr(peerdisco.client, name).__name__ == name
    assert not hasattr(peerdisco.client, "nothing")
    with pytest.raises(AttributeError, match="nothing"):
        _ = peerdisco.nothing


def test_importing_everything_hides_no_builtin():
    names = {}
    exec("from peerdisco import *", names)
    assert "Map" in names
    assert not names.keys() & vars(builtins).keys()


def test_the_version_is_that_of_the_package():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert project["version"] == peerdisco.__version__


def test_completion_and_help_show_public_names_and_real_defaults():
    functions = {"read", "read_sql", "secret", "query", "from_items", "sql", "call"}
    need_extra = {*functions, "Dataset", "Lookup"}
    names = {*dir(peerdisco)} - need_extra
    assert {
        *peerdisco.__all__,
        "BadQuery",
        "Remembered",
        "increment_counter",
        "map",
        "shared",
        *("run_program", "Run", "run_time", "run_interval", "once"),
    } == names
    assert all(getattr(peerdisco, name) for name in dir(peerdisco))
    parameters = signature(peerdisco.Job.run).parameters.values()
    defaults = {parameter.name: parameter.default for parameter in parameters}
    assert ((), None, 1, False) == tuple(
        defaults[name] for name in ("input", "map", "partitions", "sort")
    )
    assert not [name for name, default in defaults.items() if " object at " in repr(default)]
    # `run` takes what is not given from attributes, which must be those of a subclass.
    assert not [name for name in defaults if hasattr(peerdisco.Job, name)]
