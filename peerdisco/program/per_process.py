"""Implements `per_process`: a callable that is built once in each worker process of a stage.

A process keeps the objects that it has built in `Objects`. A process that has any such objects is
kept for the stage's next tasks. See `worker/persistent.py` for the worker's side of this, and
`node/runner/persistent.py` for the node's side.
"""

import _thread
import copyreg
import hashlib
import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from types import FunctionType, MethodType
from typing import Any, ClassVar, NoReturn

from peerdisco.program.bytecode import passes_self_on
from peerdisco.program.class_ids import id_of
from peerdisco.program.hints import signature
from peerdisco.spec.reports.timing import Phase
from peerdisco.spec.running_task import RUNNING
from peerdisco_common.bounded import BoundedDict

type Function = Callable[..., Any]
type _State = tuple[Function, tuple[Any, ...], Mapping[str, Any], bytes | None]

OBJECTS_MAX = 64
"""The maximum number of `per_process` objects in a process. The least recently used is dropped."""

NAME_BYTES = 32
"""The length of the first part of an object's key, which hashes its class and arguments.

If the client has sent the object, a second hash follows as its version. That hash covers all code
and globals that building the object uses.
"""


def per_process[**P](
    kind: Callable[P, Any], /, *arguments: P.args, **keywords: P.kwargs
) -> Function:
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
            f"{function!r} cannot be used as a function: give {function.__name__} a method "
            "__call__ that takes the function's arguments. If the class is a library's client, "
            "return the client from a function that has @functools.cache instead"
        )
    if inspect.iscoroutinefunction(kind) or inspect.isasyncgenfunction(kind):
        raise TypeError(
            f"{function!r} is built by an `async def`, which tasks do not await. Use a class "
            "instead, and do the asynchronous setup in its __aenter__ method"
        )
    try:
        with suppress(ValueError):  # some C functions have no signature
            signature(kind, follow_wrapped=False).bind(*arguments, **keywords)
    except TypeError as error:
        if not (hasattr(kind, "__name__") or isinstance(kind, partial)):
            name = function.__name__
            raise TypeError(
                "per_process needs the class and its arguments, not an instance: write "
                f"per_process({name}, ...) instead of per_process({name}(...))"
            ) from None
        raise TypeError(
            f"{function!r} cannot be built: {error}. Pass the class itself, and then the "
            "arguments of its constructor"
        ) from None
    return function


def resolve_per_process(function: Function) -> Function:
    """Replace a `per_process` wrapper with the object that it represents, building it if needed.

    A wrapper inside a `partial` is replaced too, and any other function is returned unchanged. Call
    this inside a task, before looping over records. Errors from the constructor propagate.
    """
    if isinstance(function, PerProcess):
        return function.instance()
    if type(function) is partial and isinstance(function.func, PerProcess):
        return partial(function.func.instance(), *function.args, **function.keywords)
    return function


class PerProcess:
    """The callable that `per_process` returns. It builds its object when it is first called.

    Unpickling does not build the object.
    """

    _digest: bytes | None
    _is_copy: bool

    def __init__(
        self, kind: Function, arguments: tuple[Any, ...], keywords: Mapping[str, Any]
    ) -> None:
        self.__setstate__((kind, arguments, keywords, None))

    def __reduce__(self) -> tuple[Any, ...]:
        # The building code may have changed since the last pickle. Only a copy that a task has
        # received keeps the client's hash.
        if Objects.current is None or not self._is_copy:
            self._digest = self._hash(with_code=False) + self._hash(with_code=True)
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
        """Return the built object, building it on first use.

        Within a task, all equal wrappers share the process's object. Otherwise each wrapper has its
        own.
        """
        objects = Objects.current
        once = self._outside_tasks if objects is None else objects.slot_for(self._key())
        return once.get(self._build)

    @property
    def method(self) -> Any:
        """The `__call__` method of the wrapped class, or None if there is no such method."""
        bases = self._kind.__mro__ if isinstance(self._kind, type) else ()
        return next((vars(base)["__call__"] for base in bases if "__call__" in vars(base)), None)

    @property
    def peerdisco_signature_of(self) -> Function:
        """A callable with the object's signature, as far as it is known without building it."""
        is_plain = isinstance(self.method, FunctionType)
        return MethodType(self.method, self) if is_plain else self.__call__

    @property
    def __signature__(self) -> inspect.Signature:
        return inspect.signature(self.peerdisco_signature_of)

    def __repr__(self) -> str:
        return f"per_process({self.__name__})"

    def _key(self) -> bytes:
        """Return a hash of the constructor and arguments, so that copies share one object."""
        # A wrapper without a digest was created in a task. Its code is not hashed, because the
        # task's calls may change the variables that the code reaches.
        if self._digest is None:
            self._digest = self._hash(with_code=False)
        return self._digest

    def _hash(self, *, with_code: bool) -> bytes:
        """Hash everything that building the object may use."""
        # Imported late, because tasks rarely need it.
        from peerdisco.program.fingerprint import Fingerprint, Spare, Unkeyable

        kind = self._kind
        bases = kind.__mro__ if isinstance(kind, type) else ()
        methods = {
            name: attribute
            for base in bases
            for name, attribute in vars(base).items()
            if isinstance(attribute, FunctionType)
        }
        spare = [name for name in methods if not name.startswith("__")]
        # The constructor can only call the object if some method passes `self` elsewhere.
        if not any(map(passes_self_on, methods.values())):
            spare.append("__call__")
        parts = kind, self._arguments, self._keywords
        try:
            fingerprint = Fingerprint(parts, with_code=with_code, spare=Spare(kind, spare))
        except Unkeyable as error:
            raise error.__cause__ or error from None
        definitions = fingerprint.contents.definitions.values()
        classes = (definition for definition in definitions if isinstance(definition, type))
        return hashlib.sha256(fingerprint.digest + "".join(map(id_of, classes)).encode()).digest()

    def _build(self) -> Function:
        with Phase.LOADING:
            instance: Function = self._kind(*self._arguments, **self._keywords)
        if not callable(instance):
            raise TypeError(
                f"{self!r} has built a {type(instance).__name__}, which cannot be called: "
                "wrap it in a class with a method __call__"
            )
        return instance


class Objects:
    """The `per_process` objects that one process has built for one stage of a job."""

    current: ClassVar[Objects | None] = None
    """The objects of the task that runs in this process now."""

    def __init__(self) -> None:
        self._slots: BoundedDict[bytes, _Once] = BoundedDict(OBJECTS_MAX)
        self._lock = _thread.allocate_lock()
        self.changes = 0

    def all(self) -> list[Function]:
        """Return the objects that have been built so far."""
        return [once.instance for once in self._slots.values() if once.instance is not None]

    def __bool__(self) -> bool:
        """Return True if a task has requested any `per_process` object."""
        return bool(self._slots)

    def slot_for(self, key: bytes) -> _Once:
        """Return the cache slot that holds the `per_process` object with this key.

        An outdated slot is replaced with a new one.
        """
        name = key[:NAME_BYTES]
        version = key[NAME_BYTES:]
        with self._lock:
            once = self._slots.use(name)
            if once is None or not once.is_valid_for(version):
                once = self._slots[name] = _Once()
            once.version = version or once.version
            return once

    def note_change(self) -> None:
        """Mark all objects as possibly outdated, because one of the user's variables has changed.

        This matters for wrappers that were created inside a task, whose keys contain no version.
        """
        with self._lock:
            self.changes += 1
            for once in self._slots.values():
                once.is_recent = False

    @classmethod
    @contextmanager
    def restored(cls) -> Iterator[None]:
        """Return a context that restores `Objects.current` on exit.

        A process that does other work besides running tasks runs each task in this context.
        """
        before = cls.current
        try:
            yield
        finally:
            cls.current = before


class _Once:
    """A slot for an object that is built only once, even if several threads request it at once."""

    def __init__(self) -> None:
        self.instance: Function | None = None
        self._lock = _thread.RLock()
        self.version = b""
        self.is_recent = True

    def is_valid_for(self, version: bytes) -> bool:
        """Return True if the object can be used for `version`.

        If either version is unknown, the object is usable only if no variable has changed since its
        slot was created.
        """
        return version == self.version if version and self.version else self.is_recent

    def get(self, build: Callable[[], Function]) -> Function:
        if self.instance is None:
            with RUNNING.building(), self._lock:
                if self.instance is None:
                    with RUNNING.facts.setting_up() if RUNNING.facts else nullcontext():
                        self.instance = build()
        return self.instance
