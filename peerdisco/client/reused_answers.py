"""Caches the responses to a few requests while a query is planned and submitted.

Several parts of the planner need the cluster's status or the entries of the same tag. Each request
costs a round trip, and the responses would only differ if the cluster changed at that moment.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, TypeVar

T = TypeVar("T")

_answers: ContextVar[dict[Hashable, Any] | None] = ContextVar("reused_answers", default=None)


@contextmanager
def reused_answers() -> Iterator[None]:
    """Cache the results of `ask_once` for the duration of a `with` block.

    The code in the block must not poll for changes, because it would receive the cached results.
    """
    token = _answers.set({})
    try:
        yield
    finally:
        _answers.reset(token)


def ask_once(question: Hashable, ask: Callable[[], T]) -> T:
    """Call `ask` and return its result, caching the result under the key `question`.

    The result is cached only inside a `reused_answers` block.
    """
    answers = _answers.get()
    if answers is None:
        return ask()
    if question not in answers:
        answers[question] = ask()
    answer: T = answers[question]
    return answer
