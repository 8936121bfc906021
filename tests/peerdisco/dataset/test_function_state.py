"""The state check follows a function into the modules and packages that it uses."""

import os
import sys
from datetime import date
from functools import partial
from importlib import import_module

import pytest

duckdb = pytest.importorskip("duckdb")

from peerdisco.dataset.execution import user_code  # noqa: E402 - after the skip
from peerdisco.dataset.execution.function_state import FunctionState  # noqa: E402

pytestmark = pytest.mark.quick

RULES = """
import enum

class Singleton(type):
    instances = {}

    def __call__(cls):
        return Singleton.instances.setdefault(cls, super().__call__())

class Seen(metaclass=Singleton):
    def __init__(self):
        self.ids = set()

class Kind(enum.Enum):
    ROW = 1

    def __init__(self, _):
        self.ids = set()

total = 0

def relative_import(row):
    from .state import seen
    seen.add(row)

def relative_module(row):
    from . import state
    state.seen.add(row)

def singleton(row):
    Seen().ids.add(row)

def enum_member(row):
    Kind.ROW.ids.add(row)

def indirect_global(row):
    globals()["total"] += 1

def module_argument(row, state):
    state.seen.add(row)

def library_import(row):
    import colorsys
    return colorsys.rgb_to_hls(row, 0, 0)
"""


@pytest.fixture
def shop(tmp_path, monkeypatch):
    """The module `shop.rules`, from a package of the user."""
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").write_text("from . import state")
    (tmp_path / "shop/state.py").write_text("seen = set()")
    (tmp_path / "shop/rules.py").write_text(RULES)
    monkeypatch.syspath_prepend(tmp_path)
    yield import_module("shop.rules")
    for name in ("shop", "shop.state", "shop.rules"):
        del sys.modules[name]


def keeps_state(function):
    state = FunctionState([function])
    function(1)
    return state.has_changed()


@pytest.mark.parametrize(
    "name", ["relative_import", "relative_module", "singleton", "enum_member", "indirect_global"]
)
def test_state_in_the_users_package_is_found(shop, name):
    assert keeps_state(getattr(shop, name))


def test_state_in_a_module_that_is_an_argument_is_found(shop):
    state = sys.modules["shop.state"]
    assert keeps_state(lambda row: shop.module_argument(row, state))
    state.seen.clear()
    assert keeps_state(partial(shop.module_argument, state=state))


def test_state_in_the_environment_or_in_duckdb_is_found(monkeypatch):
    monkeypatch.setenv("LAST_ROW", "0")
    assert not keeps_state(lambda _: os.environ["LAST_ROW"])
    assert keeps_state(lambda row: os.environ.update(LAST_ROW=str(row)))
    assert keeps_state(lambda _: duckdb.sql("select 1"))
    assert keeps_state(lambda _, alias=duckdb: alias.sql("select 1"))
    assert keeps_state(lambda _, sql=duckdb.sql: sql("select 1"))


def test_importing_a_library_in_the_first_call_is_not_a_change(shop, monkeypatch):
    monkeypatch.delitem(sys.modules, "colorsys", raising=False)
    assert not keeps_state(shop.library_import)


@pytest.mark.parametrize(("installer", "is_found"), [("pip", True), ("conda", False)])
def test_a_package_that_was_installed_from_a_folder_is_inspected(
    shop, tmp_path, monkeypatch, installer, is_found
):
    metadata = tmp_path / "shop-1.dist-info"
    metadata.mkdir()
    (metadata / "direct_url.json").write_text('{"url": "file:///shop", "dir_info": {}}')
    (metadata / "INSTALLER").write_text(f"{installer}\n")
    (metadata / "RECORD").write_text("shop/rules.py,,\n")
    monkeypatch.setattr(user_code, "is_library_module", lambda name: name.startswith("shop"))
    assert keeps_state(lambda row: shop.singleton(row)) == is_found


@pytest.mark.parametrize(("count", "is_comparable"), [(1000, True), (10_000, False)])
def test_many_small_objects_count_as_large_state(count, is_comparable):
    days = {date.fromordinal(number + 1) for number in range(count)}
    assert keeps_state(lambda row: row in days) != is_comparable
