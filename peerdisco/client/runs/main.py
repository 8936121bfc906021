"""Runs a program as `python PROGRAM ARGUMENTS` would, with the journal of its run installed."""

from __future__ import annotations

import atexit
import os
import random
import sys
from pathlib import Path
from types import ModuleType

from peerdisco.client.runs.current import Steps, current_attempt
from peerdisco.client.runs.journal import Journal
from peerdisco.spec.masking import Mask


def main() -> None:
    """Run the program that `sys.argv[1]` names."""
    attempt = current_attempt()
    assert attempt is not None
    Mask.current = Mask(os.environ[name] for name in attempt.secrets)
    journal = Steps.current = Journal(attempt)
    os.register_at_fork(after_in_child=lambda: _detach(journal))
    # This handler runs last, after the program's threads and its own handlers.
    atexit.register(journal.check_complete)
    random.seed(attempt.run)

    del sys.argv[0]
    path = Path(sys.argv[0]).absolute()
    sys.path.insert(0, str(path.parent))
    program = sys.modules["__main__"] = ModuleType("__main__")
    program.__file__ = str(path)
    try:
        code = compile(path.read_bytes(), path, "exec", dont_inherit=True)
        exec(code, vars(program))  # noqa: S102 - running the program is the purpose
    except SystemExit as request:
        if request.code:
            atexit.unregister(journal.check_complete)
        raise
    except Exception as error:
        atexit.unregister(journal.check_complete)
        frames = error.__traceback__.tb_next if error.__traceback__ else None
        sys.excepthook(type(error), error.with_traceback(frames), frames)
        sys.exit(1)


def _detach(journal: Journal) -> None:
    """Keep a forked child from using the journal, which allows only one writer."""
    Steps.current = Steps()
    atexit.unregister(journal.check_complete)
