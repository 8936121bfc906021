"""Runs a program that was written for Disco: `python -m peerdisco.disco program.py [ARGUMENT]...`.

`-m module` runs a module instead, for example `-m unittest test_words`.
"""

import runpy
import sys
from pathlib import Path

from peerdisco.program.disco_imports import install

USAGE = "usage: python -m peerdisco.disco (PROGRAM.py | -m MODULE) [ARGUMENT]..."


def main(arguments: list[str]) -> None:
    """Run the program as the `python` command would."""
    is_module = arguments[:1] == ["-m"]
    sys.argv = arguments[is_module:]
    if not sys.argv or (not is_module and sys.argv[0].startswith("-")):
        sys.exit(USAGE)
    install()
    if is_module:
        sys.path.insert(0, str(Path.cwd()))
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    else:
        sys.path.insert(0, str(Path(sys.argv[0]).resolve().parent))
        runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main(sys.argv[1:])
