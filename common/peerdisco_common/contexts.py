"""Sets a context variable for the duration of a `with` block."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar


@contextmanager
def assigned[T](variable: ContextVar[T], value: T) -> Iterator[None]:
    """Give a variable a value, and restore its earlier value when the block ends."""
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)
