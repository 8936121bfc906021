"""Every module loads without a warning, also on a Python that runs only some of the tests."""

import subprocess
import sys

import pytest

from peerdisco.program.modules import OURS

pytestmark = pytest.mark.ci

PROGRAM = """
import importlib, pkgutil, sys

def load(name):
    try:
        module = importlib.import_module(name)
    except ImportError as error:  # only an optional library may be missing
        if (error.name or "").partition(".")[0] in {*sys.argv[1:], *sys.stdlib_module_names}:
            raise
        return
    for found in pkgutil.iter_modules(getattr(module, "__path__", ())):
        if found.name != "__main__":
            load(f"{name}.{found.name}")

for package in sys.argv[1:]:
    load(package)
"""


def test_every_module_can_be_imported():
    command = [sys.executable, "-W", "error", "-c", PROGRAM, *sorted(OURS)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert 0 == done.returncode, done.stderr
