"""Validation of the options in `job_options.py`. Numeric options are in `amounts.py`."""

import os
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from importlib import import_module
from pathlib import Path, PurePosixPath
from typing import Any

from peerdisco.spec import amounts
from peerdisco.spec.amounts import BadOption
from peerdisco.spec.calls.asynchrony import is_async
from peerdisco.spec.writing.written_output import FORMATS, shown
from peerdisco_common.local_paths import with_slashes
from peerdisco_common.urls import FILE, TAG, is_foreign, split_token, tag_name

NOT_ASYNC = (
    "is an `async def`, which only peerdisco.map and a dataset's map, flat_map and filter await: "
    "use one of these, or make it a plain function that calls asyncio.run"
)

BYTES = "bytes"
"""The `encoding` with which lines of files are not decoded."""
TOTAL = "total"
"""The value of `sort` with which results are sorted as a whole."""
AUTO = "auto"
"""The value of `partitions` with which reduces are sized by the data."""
FILES_DIRECTORY = "lib"
"""Where tasks find the `required_files` that are given as a list, in their working directory."""
FILES_BYTES_MAX = 256 << 20
"""Larger `required_files` are refused before they are read, because no job pack could hold them."""
SAME = "same"
"""The value of `packages` for the client's versions of what the job imports."""
SCRIPT = "script"
"""The value of `packages` for the requirements in the header of the running program."""
INPUT_NAME_CHARACTERS_MAX = 100
_PACKAGE_FILES = (".txt", ".in", ".toml", ".lock")

type Check = Callable[[str, Any], Any]
"""Takes an option's name and a value other than None. Returns the value in its canonical form, or
None if it means that the option is not set. Raises BadOption."""


def switch(_name: str, value: Any) -> bool | None:
    """Convert an on/off option to True if it is on, or else to None, which means unset."""
    return True if value else None


def boolean(name: str, value: Any) -> bool:
    """Check that a value is exactly True or False."""
    if not isinstance(value, bool):
        raise BadOption(f"{name} must be True, False or None; got {value!r:.100}")
    return value


def truth(text: str) -> bool:
    """Parse a command-line value of `true` or `false` as a bool.

    Raises ValueError for an invalid value.
    """
    if text.lower() not in ("true", "false"):
        raise ValueError(f"{text!r} is neither true nor false")
    return text.lower() == "true"


def unless_empty(check: Check) -> Check:
    """Wrap a validator so that an empty or zero input value leaves the option unset."""
    return lambda name, value: check(name, value) if value else None


def unless_zero(check: Check) -> Check:
    """Wrap a validator so that an empty or zero validated result leaves the option unset."""
    return lambda name, value: check(name, value) or None


def one_function(name: str, value: Any) -> Any:
    """Check that a value is a function, and not an `async def`."""
    if not callable(value):
        raise BadOption(f"{name} must be a function; got {value!r:.100}")
    check_not_async(name, value)
    return value


def check_not_async(name: str, function: Any) -> None:
    """Raise BadOption if the function is an `async def`."""
    if is_async(function):
        raise BadOption(f"{name} {NOT_ASYNC}")


def stream_chain(name: str, streams: Any) -> tuple[Callable[..., Any], ...]:
    """Convert a list of stream functions, or a single one, to a tuple. Raises BadOption."""
    chain = streams if isinstance(streams, list | tuple) else (streams,)
    if not all(map(callable, chain)):
        raise BadOption(f"{name} must be a list of functions; got {streams!r:.100}")
    for stream in chain:
        check_not_async(name, stream)
    return tuple(chain)


def named_inputs(name: str, inputs: Any) -> dict[str, Any]:
    """Check a mapping from names to inputs."""
    if not isinstance(inputs, Mapping) or not inputs:
        raise BadOption(
            f"{name} must map names to inputs, as in {{'orders': 'orders.csv'}}; got "
            f"{inputs!r:.100}. For inputs without names, use input"
        )
    for input_name in inputs:
        is_text = isinstance(input_name, str) and input_name.isprintable()
        if not is_text or not 0 < len(input_name) <= INPUT_NAME_CHARACTERS_MAX:
            raise BadOption(
                f"invalid name of an input, {input_name!r:.100}: use 1-{INPUT_NAME_CHARACTERS_MAX} "
                "printable characters"
            )
    return dict(inputs)


def partitions(name: str, value: Any) -> Any:
    """Check that a value is a number of partitions, or `AUTO`."""
    if isinstance(value, str) and value == AUTO:
        return AUTO
    if not amounts.is_integer(value) or value < 0:
        raise BadOption(f"{name} must be an integer, {AUTO!r} or None; got {value!r}")
    return value


def sort_kind(text: str) -> bool | str:
    """Parse the value of `--sort`. Raises ValueError."""
    kinds: dict[str, bool | str] = {"true": True, "false": False, TOTAL: TOTAL}
    if text.lower() not in kinds:
        raise ValueError(f"{text!r} is not one of {', '.join(kinds)}")
    return kinds[text.lower()]


def number_or_auto(text: str) -> int | str:
    """Parse the value of `--partitions`. Raises ValueError."""
    if text.lower() == AUTO:
        return AUTO
    if not text.isdecimal():
        raise ValueError(f"{text!r} is neither a non-negative integer nor {AUTO}")
    return int(text)


def encoding(_name: str, value: Any) -> Any:
    """Check that a value is a text encoding, or `BYTES`."""
    with suppress(LookupError):
        if value == BYTES or (isinstance(value, str) and "".encode(value) is not None):
            return value
    raise BadOption(
        f"unknown text encoding {value!r}: use one that Python supports, such as 'latin-1'"
    )


def string(name: str, value: Any) -> str:
    """Check that a value is a string."""
    if not isinstance(value, str):
        raise BadOption(f"{name} must be a string; got {value!r:.100}")
    return value


def cache(name: str, value: Any) -> bool | str | None:
    """Check that the `cache` option is a bool or a version string.

    A version string replaces the job's code in the cache key.
    """
    if not isinstance(value, bool) and not (isinstance(value, str) and value.strip()):
        raise BadOption(f"{name} must be True, False or a word such as 'v3'; got {value!r:.100}")
    switches = ("true", "false", "yes", "no", "on", "off", "1", "0", "none")
    if isinstance(value, str) and value.strip().lower() in switches:
        raise BadOption(
            f"{name}={value!r} would be taken as a version string that replaces the code in the "
            "cache key, so changes to the code would go unnoticed: pass True, False or a word "
            "such as 'v3'"
        )
    return str(value) if isinstance(value, str) else value or None


def cache_word(text: str) -> bool | str:
    """Parse the value of `--cache`. Raises ValueError if it looks like a file argument instead."""
    if text.lower() in ("true", "false"):
        return truth(text)
    if not re.fullmatch(r"\w[\w.+-]*(?<!\.py)", text) or os.path.isfile(text):
        raise ValueError(
            f"{text!r} looks like a program or an input, not a word such as v3: put --cache last "
            "on the command line"
        )
    return text


def job_name(name: str, value: Any) -> str:
    """Return the name of a job, given either the job or its name."""
    text = value if isinstance(value, str | os.PathLike) else getattr(value, "name", None)
    if not isinstance(text, str) or not text:
        raise BadOption(f"{name} must be a job, or the name of one; got {value!r:.100}")
    return text


def runner(name: str, value: Any) -> Any:
    """Check that a value names a runner."""
    if value != "inline":
        raise BadOption(f"{name} must be 'inline' or None; got {value!r:.100}")
    return value


def required_files(name: str, files: Any) -> dict[str, bytes]:
    """Read the files that a job requires.

    Returns their contents, keyed by their paths within a task's working directory.
    """
    if isinstance(files, Mapping):
        for path, content in files.items():
            parts = PurePosixPath(with_slashes(path)).parts if isinstance(path, str) else ()
            is_relative = parts and parts[0] != "/" and not os.path.splitdrive(path)[0]
            if not is_relative or ".." in parts or not isinstance(content, bytes):
                raise BadOption(f"{name} must map relative paths to bytes; got {path!r:.100}")
        return {with_slashes(path): content for path, content in files.items()}
    try:
        paths = list(map(Path, [files] if isinstance(files, str | os.PathLike) else files))
        if sum(path.stat().st_size for path in set(paths)) > FILES_BYTES_MAX:
            raise BadOption(
                f"{name} take up more than {FILES_BYTES_MAX >> 20} MiB: put large data where the "
                "tasks can open it, such as a tag, a shared folder or an object store"
            )
        contents = {f"{FILES_DIRECTORY}/{path.name}": path.read_bytes() for path in paths}
    except TypeError:
        raise BadOption(
            f"{name} must be a list of files or a mapping; got {files!r:.100}"
        ) from None
    except OSError as error:
        raise BadOption(f"cannot read {error.filename}, one of {name}: {error.strerror}") from None
    if len(contents) < len(set(paths)):
        raise BadOption(
            f"two of {name} have the same name: pass a mapping from file paths to contents instead"
        )
    return contents


def required_modules(name: str, modules: Any) -> tuple[str, ...]:
    """Check that the named modules can be imported, and return their names."""
    names = [modules] if isinstance(modules, str) else list(modules)
    if not all(isinstance(module, str) for module in names):
        raise BadOption(f"{name} must be a list of names of modules; got {modules!r:.100}")
    for module in names:
        try:
            import_module(module)
        except Exception as error:
            raise BadOption(f"cannot import {module}, one of {name}: {error}") from error
    return tuple(names)


def scheme_openers(name: str, schemes: Any) -> dict[str, Callable[..., Any]]:
    """Validate a mapping from URL schemes to the functions that open such URLs."""
    if not isinstance(schemes, Mapping) or not all(map(callable, schemes.values())):
        raise BadOption(f"{name} must map schemes of URLs to functions; got {schemes!r:.100}")
    return dict(schemes)


def output_url(name: str, value: Any) -> str:
    """Check that a value is the URL of a tag or a folder that tasks can write."""
    url = string(name, os.fspath(value) if isinstance(value, os.PathLike) else value)
    if split_token(url)[1] is not None:
        raise BadOption(f"{name} cannot have a tag's token, since every user can read a job")
    if url.startswith(TAG) and not re.fullmatch(
        r"(?!disco:)[\w@:-]{1,511}", tag_name(url), re.ASCII
    ):
        raise BadOption(
            f"invalid {name} {shown(url)!r:.100}: a tag's name has A-Z a-z 0-9 _ - @ : and does "
            "not begin with disco:"
        )
    if not (url.startswith((TAG, f"{FILE}/")) or is_foreign(url)):
        raise BadOption(
            f"{name} must be tag://name, file:///folder if all nodes share that, or a URL such as "
            f"s3://bucket/folder; got {shown(url)!r:.100}. For a file on this machine, leave the "
            "option out, and redirect the command's output or use result().save() in Python"
        )
    return url


def output_mode(name: str, value: Any) -> Any:
    """Check that a value is a mode in which a job can write its output."""
    if value not in ("replace", "append"):
        raise BadOption(
            f"{name} must be 'replace' or 'append'; got {value!r:.100}. For the other modes, write "
            "to another output, and then call read(OTHER).write(TABLE, ...)"
        )
    return value


def output_format(name: str, value: Any) -> Any:
    """Check that a value is one of `FORMATS`."""
    if not isinstance(value, str) or value not in FORMATS:
        raise BadOption(f"{name} must be one of {', '.join(FORMATS)}; got {value!r:.100}")
    return value


def columns(name: str, value: Any) -> list[str]:
    """Convert a list or a comma-separated string to a list of unique column names."""
    names = [column.strip() for column in value.split(",")] if isinstance(value, str) else value
    names = list(names) if isinstance(names, Iterable) else []
    if not names or not all(column and isinstance(column, str) for column in names):
        raise BadOption(f"{name} must be a list of names; got {value!r:.100}")
    if len(set(names)) < len(names):
        raise BadOption(f"{name} must be unique names; got {value!r:.100}")
    return names


def entry_count(name: str, value: Any) -> Any:
    """Check that a value is a number of entries."""
    if not amounts.is_integer(value) or value < 0:
        raise BadOption(f"{name} must be a number of entries; got {value!r:.100}")
    return value


def exception_classes(name: str, value: Any) -> tuple[type[Exception], ...]:
    """Convert one exception class or several to a tuple."""
    classes = tuple(value) if isinstance(value, Iterable) else (value,)
    if not all(isinstance(item, type) and issubclass(item, Exception) for item in classes):
        raise BadOption(f"{name} must be a list of exception classes; got {value!r:.100}")
    return classes


def packages(name: str, value: Any) -> str | tuple[str, ...]:
    """Convert the `packages` option to a keyword, an absolute path or a tuple of requirements.

    Error messages never repeat URLs, which may contain credentials.
    """
    if isinstance(value, str) and value in (SAME, SCRIPT):
        return value
    if isinstance(value, str | os.PathLike):
        if os.path.isfile(value):
            path = os.path.abspath(value)
            return (path,) if path.endswith((".whl", ".tar.gz", ".zip")) else path
        which = "such file" if "://" in str(value) else f"file {str(value)!r:.200}"
        problem = f"there is no {which}"
    elif isinstance(value, list | tuple | set | frozenset):
        lines = [os.path.abspath(line) if isinstance(line, os.PathLike) else line for line in value]
        if all(isinstance(line, str) and line.strip() and line.isprintable() for line in lines):
            _refuse_misplaced(name, lines)
            return tuple(sorted(lines) if isinstance(value, set | frozenset) else lines)
        problem = "each item must be one line of text, or a path"
    else:
        problem = f"got {type(value).__name__}"
    raise BadOption(
        f"{name} must be a list of requirements such as ['numpy>=2'], a requirements or lock file, "
        f"{SCRIPT!r} or {SAME!r}; {problem}"
    )


def _refuse_misplaced(name: str, lines: list[str]) -> None:
    """Raise BadOption if a list of requirements contains a keyword such as `same`, or a file.

    The installer would look for a project of that name, and building it would run untrusted code.
    """
    for line in map(str.strip, lines):
        is_file = line.endswith(_PACKAGE_FILES) or (line.endswith(".py") and os.path.isfile(line))
        if line.lower() in (SAME, SCRIPT):
            raise BadOption(
                f"{name} has {line!r} in a list; did you mean {name}={line.lower()!r}? For a "
                f"project of that name, write '{line}>=0'"
            )
        if is_file and not line.startswith("-") and not re.search(r"://|\s#", line):
            raise BadOption(
                f"{name} has the file {line!r} in a list; did you mean {name}={line!r}? Among "
                "other requirements, a requirements file is '-r FILE'"
            )


def packages_flag(text: str) -> str | list[str]:
    """Parse the value of `--packages`, in which requirements are separated by commas."""
    looks_like_file = text.endswith((*_PACKAGE_FILES, ".py")) and "," not in text
    if text in (SAME, SCRIPT) or looks_like_file or os.path.isfile(text):
        return text
    # Do not split at the commas in `a>=1,<3` and `a[b,c]`.
    return [part.strip() for part in re.split(r",(?!\s*[<>=!~]|[^\[]*\])", text) if part.strip()]


def wheels(name: str, value: Any) -> bool | str:
    """Convert a value to True, False, or the absolute path of a folder."""
    if isinstance(value, bool):
        return value
    if isinstance(value, str | os.PathLike) and os.path.isdir(value):
        return os.path.abspath(value)
    got = "a URL" if "://" in str(value) else f"{value!r:.100}"
    raise BadOption(f"{name} must be True, False or a folder that exists; got {got}")


def wheels_flag(text: str) -> bool | str:
    """Parse the value of `--wheels`."""
    return {"true": True, "false": False}.get(text.lower(), text)
