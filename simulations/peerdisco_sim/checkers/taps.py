"""Lets checkers observe the method calls of a node's objects.

A tap replaces a method on one instance by a wrapper that calls an observer and changes nothing
else. Nodes are rebuilt at each boot, so a tap ends with its process. Observers get the original
arguments; an exception that they raise is a bug in the checker.
"""

from collections.abc import Awaitable, Callable
from typing import Any

type Observer = Callable[..., object]


def before(target: object, method: str, observe: Observer) -> None:
    """Call `observe(*arguments)` before each call of the method."""
    original = getattr(target, method)

    def tapped(*args: Any, **kwargs: Any) -> Any:
        observe(*args, **kwargs)
        return original(*args, **kwargs)

    _replace(target, method, tapped)


def after(target: object, method: str, observe: Observer) -> None:
    """Call `observe(result, *arguments)` after each call of the method that returned."""
    original = getattr(target, method)

    def tapped(*args: Any, **kwargs: Any) -> Any:
        result = original(*args, **kwargs)
        observe(result, *args, **kwargs)
        return result

    _replace(target, method, tapped)


def around(target: object, method: str, observe: Callable[..., Observer]) -> None:
    """Install hooks that run before and after each call of a method.

    Before the call, `observe(*arguments)` is called, and returns a function `finish`. After the
    call, `finish(result)` is called.

    `finish` is not called when the method raises.
    """
    original = getattr(target, method)

    def tapped(*args: Any, **kwargs: Any) -> Any:
        finish = observe(*args, **kwargs)
        result = original(*args, **kwargs)
        finish(result)
        return result

    _replace(target, method, tapped)


def around_async(target: object, method: str, observe: Callable[..., Observer]) -> None:
    """Like `around`, but for a coroutine method. `finish` is called when the coroutine returns."""
    original: Callable[..., Awaitable[Any]] = getattr(target, method)

    async def tapped(*args: Any, **kwargs: Any) -> Any:
        finish = observe(*args, **kwargs)
        result = await original(*args, **kwargs)
        finish(result)
        return result

    _replace(target, method, tapped)


def _replace(target: object, method: str, wrapper: Callable[..., Any]) -> None:
    # Tap only instances: a class is shared by all nodes of the world.
    assert not isinstance(target, type)
    setattr(target, method, wrapper)
