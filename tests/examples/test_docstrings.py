"""Every `>>>` example in a docstring runs as shown, in an empty directory, on a real cluster."""

import doctest
import re
from importlib import import_module

import pytest

from tests.repository import ROOT

pytestmark = pytest.mark.ci

EXAMPLE = re.compile(r"^\s+>>> ", re.MULTILINE)
MODULES = sorted(
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
    for path in (ROOT / "peerdisco").rglob("*.py")
    if EXAMPLE.search(path.read_text(encoding="utf-8"))
)


@pytest.mark.quick("peerdisco.client.remembered")
@pytest.mark.parametrize("module", MODULES)
def test_the_examples_in_docstrings_print_what_they_show(module, nodes, tmp_path, monkeypatch):
    pytest.importorskip("duckdb", reason="needs duckdb")
    monkeypatch.setenv("PEERDISCO", nodes[0].address)
    runner = doctest.DocTestRunner(
        verbose=False, optionflags=doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
    )
    # No names are predefined, so that a reader can paste any example into an interpreter.
    for docstring in doctest.DocTestFinder().find(import_module(module), globs={}):
        if docstring.examples:
            directory = tmp_path / docstring.name
            directory.mkdir()
            monkeypatch.chdir(directory)
            runner.run(docstring)
            nodes[0].clear()
    assert runner.tries > 0
    assert 0 == runner.failures, "the captured output shows the examples that failed"
