"""`signature` agrees with `inspect.signature`, and evaluates no hint."""

import functools
import inspect

import pytest

from peerdisco import per_process
from peerdisco.program.hints import signature

pytestmark = pytest.mark.quick


def make_callables(hint):
    def plain(a: hint(), /, b=1, *c, d: hint(), **e): ...

    @functools.wraps(plain)
    def wrapper(*arguments): ...

    class Base:
        def __new__(cls, first: hint()): ...

    class Built(Base):
        def __init__(self, second: hint()): ...

    class Calls:
        def __call__(self, a: hint(), b=2): ...

        @classmethod
        def method(cls, a: hint()): ...

    class Static:
        __call__ = staticmethod(plain)

    class Meta(type):
        def __call__(cls, only: hint()): ...

    class Special(metaclass=Meta):
        def __init__(self, ignored: hint()): ...

    return [
        *(plain, wrapper, Base, Built, Calls, Calls(), Calls.method, Static(), Special, len),
        *(functools.partial(plain, 1, d=2), functools.partial(Calls(), b=3), per_process(Calls)),
        *(functools.cache(plain), functools.partial(wrapper, 1)),
    ]


def describe(found):
    return [(one.name, one.kind, one.default) for one in found.parameters.values()]


@pytest.mark.parametrize("follow_wrapped", [True, False])
def test_the_parameters_are_those_that_inspect_reports(follow_wrapped):
    evaluated = []
    watched = make_callables(lambda: evaluated.append(1))
    for function, twin in zip(watched, make_callables(lambda: int), strict=True):
        if not follow_wrapped and hasattr(function, "cache_info"):
            continue  # It is written in C, and has no signature of its own.
        expected = inspect.signature(twin, follow_wrapped=follow_wrapped)
        assert describe(expected) == describe(signature(function, follow_wrapped=follow_wrapped))
        assert [] == evaluated, function
