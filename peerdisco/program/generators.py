"""Fails a task that draws from a random number generator which the job has copied to it.

Every task receives the same copy, and would draw the same numbers. The client therefore pickles
such a generator as a call of `load_watched`, which records its state. The state must be unchanged
when the task seeds the generator, or else when the task ends.
"""

import pickle
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any
from weakref import WeakKeyDictionary

from peerdisco.errors import PeerdiscoError
from peerdisco.spec.running_task import RUNNING
from peerdisco_common.bounded import BoundedDict

RANDOM_STATE = "numpy.random.mtrand.RandomState"
GENERATOR_CLASSES = frozenset(
    {
        "random.Random",
        RANDOM_STATE,
        "numpy.random.bit_generator.BitGenerator",  # It holds the state of NumPy's `Generator`.
        "numpy.random.bit_generator.SeedSequence",
        "torch._C.Generator",
    }
)
"""The classes of random number generators, listed by name so that no library is imported."""
SEEDING_METHODS = ("seed", "manual_seed", "setstate", "set_state")
SENT_MAX = 1024
"""The number of generators among the arguments of calls that a map or an Executor remembers."""

_sent_states: WeakKeyDictionary[object, bytes] = WeakKeyDictionary()
"""The state that each watched generator must still have. Seeding removes its entry."""


class CopiedGenerator(PeerdiscoError):
    """A task has drawn random numbers that other tasks draw too."""


class SentGenerators:
    """Decides which generators in the pickles of a map or an Executor are watched.

    Those in functions always are. A call may bring its own generator, which is watched only if an
    earlier call has brought the same one in the same state.

    Attributes:
        call: The number of the call that is being pickled.
        unwatched: How often a generator was pickled as it is.
    """

    def __init__(self) -> None:
        self._open_functions = 0
        self.call = 0
        self.unwatched = 0
        self._sent: BoundedDict[int, tuple[object, bytes, int]] = BoundedDict(SENT_MAX)

    @contextmanager
    def in_function(self) -> Iterator[None]:
        """Return a context in which a function or an initializer is pickled."""
        self._open_functions += 1
        try:
            yield
        finally:
            self._open_functions -= 1

    def must_watch(self, generator: object) -> bool:
        state = _read_state(generator)
        _, sent_state, first_call = self._sent.use(id(generator)) or (None, b"", 0)
        if state != sent_state:
            first_call = self.call
            self._sent.put(id(generator), (generator, state, first_call))
        is_watched = self._open_functions > 0 or first_call != self.call
        self.unwatched += not is_watched
        return is_watched


def is_generator(value: object) -> bool:
    """Return True for a random number generator."""
    names = (f"{base.__module__}.{base.__name__}" for base in type(value).__mro__)
    return not GENERATOR_CLASSES.isdisjoint(names)


def reduce_watched(generator: object) -> tuple[Any, ...]:
    """Return the reduce tuple with which a task loads a generator that it must not draw from."""
    return load_watched, _take_apart(generator)


def load_watched(kind: type, arguments: tuple[Any, ...], state: object) -> object:
    """Rebuild a generator, and record its state."""
    generator = _derive_watched(kind)(*arguments)
    if state is not None:
        generator.__setstate__(state)
    _sent_states[generator] = _read_state(generator)
    RUNNING.generators.append(generator)
    return generator


def find_drawn() -> list[object]:
    """Return the watched generators that have been used without being seeded first."""
    generators = (reference() for reference in _sent_states.keyrefs())
    return [
        generator for generator in generators if generator is not None and _has_drawn(generator)
    ]


def check_generators() -> None:
    """Raise CopiedGenerator if the task that is ending has drawn from a watched generator."""
    drawn = find_drawn()
    RUNNING.generators.clear()
    for generator in drawn:  # Later tasks of this process must answer only for themselves.
        _sent_states[generator] = _read_state(generator)
    if drawn:
        raise CopiedGenerator(
            f"the task has drawn from a random number generator ({type(drawn[0]).__name__}) that "
            "your program created. Every task receives a copy of it, and would draw the same "
            "numbers. Create the generator inside the function, or seed it there before you draw, "
            "with a seed that differs for each item, or pass each item its own generator. Give a "
            "model an integer as its random_state"
        )


def _has_drawn(generator: object) -> bool:
    # The state is read first, since another thread may seed the generator in between.
    state = generator in _sent_states and _read_state(generator)
    return _sent_states.get(generator, state) != state


@cache
def _derive_watched(kind: Any) -> Any:
    """Return a subclass that notices when it is seeded, and that is pickled as `kind` itself."""

    def wrap(seed: Callable[..., Any]) -> Callable[..., Any]:
        def check_and_seed(self: Any, /, *arguments: Any, **keywords: Any) -> Any:
            if _has_drawn(self):
                _sent_states[self] = b""  # No seed can restore this state.
            else:
                _sent_states.pop(self, None)
            return seed(self, *arguments, **keywords)

        check_and_seed.__name__ = getattr(seed, "__name__", "seed")  # Methods are pickled by name.
        return check_and_seed

    members: dict[str, object] = {
        name: wrap(getattr(kind, name)) for name in SEEDING_METHODS if hasattr(kind, name)
    }
    if hasattr(kind, "random_raw"):  # One of NumPy's bit generators is seeded by an assignment.
        members["state"] = property(kind.state.__get__, wrap(kind.state.__set__))
    members |= {"peerdisco_class": kind, "__reduce__": _take_apart, "__hash__": object.__hash__}
    return type(kind)(kind.__name__, (kind,), members)


def _take_apart(generator: Any) -> tuple[type, tuple[Any, ...], object]:
    """Return a generator's class, the arguments of its constructor, and its state."""
    kind: Any = getattr(generator, "peerdisco_class", type(generator))
    make, arguments, *rest = kind.__reduce__(generator)
    state = rest[0] if rest else None
    if make is type(generator) or make is kind:
        return kind, arguments, state
    # NumPy pickles its classes with functions, which would build no subclass.
    for base in kind.__mro__:
        if f"{base.__module__}.{base.__name__}" == RANDOM_STATE:
            return base, (generator._bit_generator,), state  # noqa: SLF001 - as NumPy does
    return kind, (), state


def _read_state(generator: Any) -> bytes:
    if hasattr(generator, "initial_seed"):  # PyTorch pickles a tensor with its address.
        return bytes(generator.get_state().tolist())
    return pickle.dumps(_take_apart(generator)[1:])
