"""`per_process`: a function that is built in the process that calls it, once for a job's stage.

What a process has built are its `Objects`. A process that has any stays for the stage's next tasks:
see `worker/persistent.py` for its side, and `runner/persistent.py` for the node's.
"""

from __future__ import annotations

import _thread
import copyreg
import hashlib
import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from types import FunctionType
from typing import Any, ClassVar, NoReturn, ParamSpec

from peerdisco.program.bytecode import passes_self_on
from peerdisco.program.class_ids import id_of
from peerdisco.spec.timing import Phase
from peerdisco_common.bounded import BoundedDict

P = ParamSpec("P")
Function = Callable[..., Any]
_State = tuple[Function, tuple[Any, ...], Mapping[str, Any], bytes | None]

OBJECTS_MAX = 64
"""The most `per_process` objects that a process keeps; the least recently used goes first."""

NAME_BYTES = 32
"""A key begins with a hash of the class and the arguments. If the program has sent it, a hash of
all code and globals that build the object follows."""


def per_process(kind: Callable[P, Any], /, *arguments: P.args, **keywords: P.kwargs) -> Function:
    """Return a function whose expensive setup runs only once in each worker process.

    Use this to load a model or open a connection once instead of for every item. The process is
    reused for later tasks of the same stage, and is killed when the stage ends. Neither `close` nor
    `__exit__` is called then, unless the function is async or runs with call limits such as `rate`.

    Args:
        kind: A class with a `__call__` method, or a factory function that returns a callable.
        *arguments: Positional arguments for `kind`.
        **keywords: Keyword arguments for `kind`.

    Raises:
        TypeError: `kind` does not accept the arguments, or its instances are not callable.

    Example:
        >>> import re
        >>> import peerdisco
        >>> class Finder:
        ...     def __init__(self, pattern):
        ...         self.pattern = re.compile(pattern)
        ...
        ...     def __call__(self, text):
        ...         return self.pattern.findall(text)
        >>> list(peerdisco.map(peerdisco.per_process(Finder, "[0-9]+"), ["a1", "b22"]))
        [['1'], ['22']]
    """
    if not callable(kind):
        raise TypeError(f"per_process takes a class and its arguments; got {kind!r:.100}")
    function = PerProcess(kind, arguments, keywords)
    call = function.method
    if isinstance(kind, type) and call is None:
        raise TypeError(
            f"{function!r} cannot stand for a function: give {function.__name__} a method "
            "__call__, which gets the function's arguments. If it is a library's client, return "
            "it from a function that has @functools.cache instead"
        )
    if inspect.iscoroutinefunction(kind) or inspect.isasyncgenfunction(kind):
        raise TypeError(
            f"{function!r} is built by an `async def`, which tasks do not await: use a class, "
            "whose __aenter__ may wait"
        )
    try:
        with suppress(ValueError):  # some C functions have no signature
            inspect.signature(kind, follow_wrapped=False).bind(*arguments, **keywords)
    except TypeError as error:
        if not (hasattr(kind, "__name__") or isinstance(kind, partial)):
            name = function.__name__
            raise TypeError(
                f"per_process needs the class and its arguments, not an object of it: write "
                f"per_process({name}, ...) instead of per_process({name}(...))"
            ) from None
        raise TypeError(
            f"{function!r} cannot be built: {error}. Pass the class itself, and then the "
            "arguments of its constructor"
        ) from None
    return function


def built(function: Function) -> Function:
    """The object that a `per_process` stands for, also in a `partial`; any other function as it is.

    Call it before a loop, within a task's steps. Raises what the constructor raises.
    """
    if isinstance(function, PerProcess):
        return function.instance()
    if type(function) is partial and isinstance(function.func, PerProcess):
        return partial(function.func.instance(), *function.args, **function.keywords)
    return function


class PerProcess:
    """A function that builds its object at the first call; unpickling does not build it."""

    _digest: bytes | None
    _is_copy: bool

    def __init__(
        self, kind: Function, arguments: tuple[Any, ...], keywords: Mapping[str, Any]
    ) -> None:
        self.__setstate__((kind, arguments, keywords, None))

    def __reduce__(self) -> tuple[Any, ...]:
        if Objects.current is None or not self._is_copy:  # the building code may have changed
            self._digest = self._hashed(with_code=False) + self._hashed(with_code=True)
        return copyreg.__newobj__, (type(self),), self.__getstate__()  # type: ignore[attr-defined]

    def __getstate__(self) -> _State:
        return self._kind, self._arguments, self._keywords, self._digest

    def __setstate__(self, state: _State) -> None:
        self._kind, self._arguments, self._keywords, digest = state
        self._digest = digest
        self._is_copy = digest is not None
        self.__name__: str = getattr(self._kind, "__name__", type(self._kind).__name__)
        self._outside_tasks = _Once()

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        return self.instance()(*arguments, **keywords)

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"per_process(...) has no attribute {name!r}: it can only be called, since its object "
            f"is built later. Let the class's __call__ use self.{name}, or give per_process a "
            f"function that builds the object and returns its {name}"
        )

    def instance(self) -> Function:
        """Return the object of the running task's process, or outside a task this copy's own."""
        objects = Objects.current
        once = self._outside_tasks if objects is None else objects.place(self._key())
        return once.get(self._build)

    @property
    def method(self) -> Any:
        """The `__call__` that the class defines; None if there is none, or `kind` is no class."""
        bases = self._kind.__mro__ if isinstance(self._kind, type) else ()
        return next((vars(one)["__call__"] for one in bases if "__call__" in vars(one)), None)

    @property
    def __signature__(self) -> inspect.Signature:
        """The signature of the object, as far as it is known without building it."""
        is_plain = isinstance(self.method, FunctionType)
        return inspect.signature(self.method.__get__(self) if is_plain else self.__call__)

    def __repr__(self) -> str:
        return f"per_process({self.__name__})"

    def _key(self) -> bytes:
        """Equal for equal constructors and arguments, so that all copies find the same object."""
        if self._digest is None:  # made in a task, whose calls may change what the code reaches
            self._digest = self._hashed(with_code=False)
        return self._digest

    def _hashed(self, *, with_code: bool) -> bytes:
        """Hash all that building the object may use, including the methods that it may call."""
        from peerdisco.program.fingerprint import Fingerprint, Spare, Unkeyable  # tasks seldom do

        kind = self._kind
        bases = kind.__mro__ if isinstance(kind, type) else ()
        methods = {
            name: one
            for base in bases
            for name, one in vars(base).items()
            if isinstance(one, FunctionType)
        }
        spare = [name for name in methods if not name.startswith("__")]
        if not any(map(passes_self_on, methods.values())):
            spare.append("__call__")
        parts = kind, self._arguments, self._keywords
        try:
            found = Fingerprint(parts, with_code=with_code, spare=Spare(kind, spare))
        except Unkeyable as error:
            raise error.__cause__ or error from None
        kinds = (one for one in found.contents.definitions.values() if isinstance(one, type))
        return hashlib.sha256(found.digest + "".join(map(id_of, kinds)).encode()).digest()

    def _build(self) -> Function:
        with Phase.LOADING:
            made: Function = self._kind(*self._arguments, **self._keywords)
        if not callable(made):
            raise TypeError(
                f"{self!r} has built a {type(made).__name__}, which cannot be called: wrap it in "
                "a class with a method __call__"
            )
        return made


class Objects:
    """What one process has built for one stage of one job."""

    current: ClassVar[Objects | None] = None
    """The objects of the task that runs in this process now."""

    def __init__(self) -> None:
        self._places: BoundedDict[bytes, _Once] = BoundedDict(OBJECTS_MAX)
        self._lock = _thread.allocate_lock()
        self.changes = 0

    def all(self) -> list[Function]:
        """The objects that are built."""
        return [one.made for one in self._places.values() if one.made is not None]

    def __bool__(self) -> bool:
        """Whether a task has asked for any object."""
        return bool(self._places)

    def place(self, key: bytes) -> _Once:
        """Return the holder of the object with that key, replacing one that is outdated."""
        name, version = key[:NAME_BYTES], key[NAME_BYTES:]
        with self._lock:
            once = self._places.use(name)
            if once is None or not once.serves(version):
                once = self._places[name] = _Once()
            once.version = version or once.version
            return once

    def note_change(self) -> None:
        """Mark objects as stale after a variable changed, which keys made in tasks cannot show."""
        with self._lock:
            self.changes += 1
            for once in self._places.values():
                once.is_recent = False

    @classmethod
    @contextmanager
    def restored(cls) -> Iterator[None]:
        """Put the current objects back after a task, in a process that does other work too."""
        before = cls.current
        try:
            yield
        finally:
            cls.current = before


class _Once:
    """An object that is built once, although a function's threads may want it at the same time."""

    def __init__(self) -> None:
        self.made: Function | None = None
        self._lock = _thread.RLock()
        self.version = b""
        self.is_recent = True

    def serves(self, version: bytes) -> bool:
        """Whether the object is of this version, or if either is unknown, nothing has changed."""
        return version == self.version if version and self.version else self.is_recent

    def get(self, build: Callable[[], Function]) -> Function:
        if self.made is None:
            with self._lock:
                if self.made is None:
                    self.made = build()
        return self.made
