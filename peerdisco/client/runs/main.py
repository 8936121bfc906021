"""Runs a program as `python PROGRAM` or `python -m MODULE` would, with its journal installed."""

import atexit
import functools
import os
import random
import sys
from collections.abc import Callable
from importlib.util import find_spec
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

from peerdisco.client.runs.journal import Journal
from peerdisco.client.runs.supervised import SupervisedJournal
from peerdisco.client.runs.threads import watch_threads
from peerdisco.client.simulating import is_supervised
from peerdisco.client.steps.current import Steps, current_attempt
from peerdisco.client.steps.stopping import mark_stopped_on_sigterm
from peerdisco.program import disco_imports
from peerdisco.spec.reports.masking import Mask
from peerdisco.worker.process.stacks import serve_stacks

EXIT_STATUSES = 256
"""The system keeps only the remainder of an exit status, so `sys.exit(256)` is a success."""


def main() -> None:
    """Run the user's program, whose command line is in `sys.argv`.

    The first argument precedes that command line. It is the file descriptor of the pipe for stack
    traces.
    """
    attempt = current_attempt()
    assert attempt is not None
    serve_stacks(int(sys.argv[1]), tick=lambda: None)
    del sys.argv[:2]
    Mask.current = Mask(os.environ[name] for name in attempt.secrets)
    journal = Steps.current = (SupervisedJournal if is_supervised() else Journal)(attempt)
    os.register_at_fork(after_in_child=lambda: _detach(journal))
    # This handler runs last, after the program's threads and its own handlers.
    atexit.register(journal.check_complete)
    _check_before_abrupt_exits(journal)
    mark_stopped_on_sigterm(attempt)
    if journal.work.is_watched:
        watch_threads()
    random.seed(attempt.run)

    program = sys.modules["__main__"] = ModuleType("__main__")
    try:
        code = _load_module(program) if sys.argv[0] == "-m" else _load_file(program)
        exec(code, vars(program))  # noqa: S102 - running the program is the purpose
    except SystemExit as request:
        if not _is_success(request.code):
            atexit.unregister(journal.check_complete)
        raise
    except Exception as error:
        atexit.unregister(journal.check_complete)
        frames = error.__traceback__.tb_next if error.__traceback__ else None
        sys.excepthook(type(error), error.with_traceback(frames), frames)
        sys.exit(1)


def _prepare_imports(folder: str) -> None:
    """Let the program import its own modules, and `disco` unless another module has that name."""
    sys.path.insert(0, folder)
    if find_spec(disco_imports.DISCO) is None:
        disco_imports.install()


def _load_file(program: ModuleType) -> CodeType:
    path = Path(sys.argv[0]).absolute()
    _prepare_imports(str(path.parent))
    program.__file__ = str(path)
    return compile(path.read_bytes(), path, "exec", dont_inherit=True)


def _load_module(program: ModuleType) -> CodeType:
    """Find a module as `python -m` does, and return its code.

    `runpy` is not used, because it would remove the module before the module's threads have ended.
    """
    name = sys.argv.pop(1)
    _prepare_imports(os.getcwd())
    spec = find_spec(name)
    if spec is not None and spec.submodule_search_locations is not None:
        name += ".__main__"
        spec = find_spec(name)
    if spec is None:
        sys.exit(f"peerdisco: the node has no module named {name}. Install it with --packages")
    loader: Any = spec.loader
    vars(program).update(
        __spec__=spec, __package__=spec.parent, __loader__=loader, __file__=spec.origin
    )
    sys.argv[0] = str(spec.origin)
    code: CodeType = loader.get_code(name)
    return code


def _is_success(status: object) -> bool:
    return status is None or (isinstance(status, int) and not status % EXIT_STATUSES)


def _check_before_abrupt_exits(journal: Journal) -> None:
    """Patch the `os` functions that end a program without running `atexit` handlers.

    The patched functions first check that the program has left no work undone.
    """

    def guard(name: str, may_succeed: Callable[..., bool]) -> None:
        original = getattr(os, name)

        @functools.wraps(original)
        def check_and_exit(*arguments: Any, **keywords: Any) -> None:
            if Steps.current is journal and may_succeed(*arguments, **keywords):
                dispatcher = sys.modules.get("peerdisco.client.items.dispatcher")
                if dispatcher and journal.work.is_watched:
                    dispatcher.finish_all_calls()
                journal.check_complete()
            original(*arguments, **keywords)

        check_and_exit.__module__ = "os"  # A job that refers to the function pickles only its name.
        setattr(os, name, check_and_exit)

    guard("_exit", _is_success)
    for name in ("execv", "execve"):  # The other `exec` functions call these.
        guard(name, lambda *_, **__: True)


def _detach(journal: Journal) -> None:
    """Keep a forked child from using the journal, which allows only one writer."""
    Steps.current = Steps()
    atexit.unregister(journal.check_complete)
