"""Caches the responses to a few requests while a query is planned and submitted.

Several parts of the planner need the cluster's status or the entries of the same tag. Each request
costs a round trip, and the responses would only differ if the cluster changed at that moment.
"""

from collections.abc import Callable, Hashable
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Any

from peerdisco_common.contexts import assigned

_answers: ContextVar[dict[Hashable, Any] | None] = ContextVar("reused_answers", default=None)


def reused_answers() -> AbstractContextManager[None]:
    """Cache the results of `ask_once` for the duration of a `with` block.

    The code in the block must not poll for changes, because it would receive the cached results.
    """
    return assigned(_answers, {})


def ask_once[T](question: Hashable, ask: Callable[[], T]) -> T:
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
