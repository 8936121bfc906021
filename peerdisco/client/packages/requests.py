"""Parses the `packages` option into a `Request`, without running any external tool."""

import os
import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from peerdisco.client.errors import BadJob
from peerdisco.jobpack import PYTHON
from peerdisco.messages import Library
from peerdisco.program.distributions import stamp_of
from peerdisco.spec.option_checks import SAME, SCRIPT

INCLUDED_FILES_MAX = 100

_HEADER = re.compile(r"^# /// script$\s((?:^#(?: .*)?$\s)+?)^# ///$", re.MULTILINE)  # PEP 723
_INCLUDE = re.compile(r"^\s*(?:-[rc]|--requirements?|--constraints?)[\s=]*(\S+)", re.MULTILINE)
_VARIABLE = re.compile(r"\$\{(\w+)\}")


class Request(NamedTuple):
    """A job's package requirements, given as lines, as a file, or as this program's libraries.

    Attributes:
        text: The whole request, with included files; of a script only its header. It may contain
            credentials.
        wheels: The option `wheels`; a folder is an absolute path.
        libraries: For `packages="same"`, the libraries that the job imports.
        nodes_have_python: Whether some nodes run `python`, and so have what workers need.
        python: The minor version for which the packages are resolved.
    """

    text: str
    wheels: bool | str | None
    lines: tuple[str, ...] = ()
    file: str = ""
    libraries: tuple[Library, ...] = ()
    nodes_have_python: bool = False
    python: str = PYTHON

    def __repr__(self) -> str:
        return "<Request>"  # hides credentials from debuggers and error reporters


def build_request(
    wanted: str | Sequence[str], wheels: bool | str | None, libraries: Sequence[Library]
) -> Request:
    """Build the request for the validated options `packages` and `wheels`. Raises BadJob."""
    if not isinstance(wanted, str):
        return Request(_with_included("\n".join(wanted), os.curdir), wheels, tuple(wanted))
    if wanted == SAME:
        named = tuple(library for library in libraries if library.name)
        # The folders' stamps replace the versions of indirect requirements, which are slow to find.
        folders = {path: stamp_of(path) for path in sys.path if str(path).endswith("-packages")}
        text = repr((sorted({(library.name, library.version) for library in named}), folders))
        return Request(text, wheels, libraries=named)
    file = _own_script() if wanted == SCRIPT else wanted
    text = _read(file)
    if file.endswith(".py") or wanted == SCRIPT:
        return Request(_read_script_header(file, text), wheels, file=file)
    return Request(_with_included(text, os.path.dirname(file)), wheels, file=file)


def variables_in(text: str) -> list[str]:
    """Return the values of the environment variables that a requirements file refers to."""
    return [os.environ.get(name, "") for name in _VARIABLE.findall(text)]


def expand_variables(text: str) -> str:
    """Replace each `${NAME}` in a text by the value of that environment variable, if set."""
    return _VARIABLE.sub(lambda match: os.environ.get(match[1], match[0]), text)


def _own_script() -> str:
    file = getattr(sys.modules.get("__main__"), "__file__", None)
    if not file or not os.path.isfile(file):
        raise BadJob(
            'packages="script" reads the header of the running program, but the program is not '
            "a file: pass a list of requirements"
        )
    return os.path.abspath(str(file))


def _read_script_header(file: str, text: str) -> str:
    """Extract the TOML from a script's PEP 723 header."""
    if (match := _HEADER.search(text)) is None:
        raise BadJob(
            f"{file} has no header with its dependencies (PEP 723): add one, as with `uv add "
            f"--script {os.path.basename(file)} numpy`, or pass a list of requirements"
        )
    return "".join(f"{line[2:]}\n" for line in match[1].splitlines())


def _with_included(text: str, folder: str) -> str:
    return "\n".join([text, *_iter_included(text, folder, set())])


def _iter_included(text: str, folder: str, seen: set[str]) -> Iterator[str]:
    for name in _INCLUDE.findall(expand_variables(text)):
        file = os.path.abspath(os.path.join(folder, name))
        if "://" in name or file in seen:
            continue
        seen.add(file)
        if len(seen) > INCLUDED_FILES_MAX:
            raise BadJob(f"the job's requirements include more than {INCLUDED_FILES_MAX} files")
        inner = _read(file)
        yield inner
        yield from _iter_included(inner, os.path.dirname(file), seen)


def _read(file: str) -> str:
    try:
        data = Path(file).read_bytes()
    except OSError as error:
        raise BadJob(f"cannot read {file}, for the job's packages: {error.strerror}") from None
    is_wide = data.startswith((b"\xff\xfe", b"\xfe\xff"))  # as from `pip freeze` in PowerShell
    return data.decode("utf-16" if is_wide else "utf-8-sig", "replace").replace("\r\n", "\n")
