"""Serializes the outcome of a `peerdisco.once` call for a run's journal, and reads it back."""

import hashlib
import pickle
import random
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, NoReturn

from peerdisco.client.jobs.job_requests import fingerprint_in_run
from peerdisco.client.steps.constants import find_constants, to_texts
from peerdisco.client.steps.current import Attempt, Parts
from peerdisco.client.transport.forking import PICKLING
from peerdisco.errors import PeerdiscoError
from peerdisco.program.fingerprint import Unkeyable
from peerdisco.program.modules import own_modules_by_value
from peerdisco.spec.reports.masking import Mask

RESULT_BYTES_MAX = 16 << 20


class CallOutcome(NamedTuple):
    """What a call has returned or raised.

    Attributes:
        data: The pickled result or exception.
        random_state: The state of the `random` module, if the call has changed it. A restarted
            program skips the call, but must draw the same numbers afterwards.
        arguments: A hash of the strings, numbers and times in the call's arguments.
    """

    data: bytes
    is_error: bool
    random_state: Any
    arguments: bytes


class RecordedCall:
    """One call of a function through `once`."""

    def __init__(
        self,
        attempt: Attempt,
        function: Callable[..., Any],
        arguments: Sequence[Any],
        keywords: Mapping[str, Any],
    ) -> None:
        named = getattr(function, "func", function)
        self.name: str = getattr(named, "__name__", type(named).__name__)
        self._function = function
        self._arguments = arguments
        self._keywords = keywords
        self._error: Exception | None = None
        constants = find_constants({"arguments": arguments, "keywords": keywords}, attempt)
        self.arguments_hash = hashlib.sha256(repr(to_texts(constants, attempt)).encode()).digest()

    def describe(self) -> Parts:
        """Return hashes of this call's function and arguments.

        They distinguish the call from other calls that are made on the same line.
        """
        numbered = {f"argument {number}": value for number, value in enumerate(self._arguments, 1)}
        parts = {}
        with PICKLING, own_modules_by_value():
            for name, value in {"function": self._function, **numbered, **self._keywords}.items():
                with suppress(Unkeyable):  # A connection or a lock does not identify a call.
                    parts[name] = (
                        f"hash {fingerprint_in_run(value, with_code=False).digest.hex():.20}"
                    )
        return parts

    def perform(self) -> CallOutcome:
        """Call the function. Raises PeerdiscoError if its outcome cannot be recorded."""
        before = random.getstate()
        try:
            result = self._function(*self._arguments, **self._keywords)
        except Exception as error:
            self._error = error
            data = self._pickle_error(error)
        else:
            data = self._pickle_result(result)
        if len(data) > RESULT_BYTES_MAX:
            raise self._refusal(
                f"the function's result exceeds {RESULT_BYTES_MAX >> 20} MiB. Fetch large data in "
                "a job, or save it in an object store and return its URL"
            )
        after = random.getstate()
        state = None if after == before else after
        return CallOutcome(data, self._error is not None, state, self.arguments_hash)

    def deliver(self, outcome: CallOutcome) -> Any:
        """Return the recorded result, or raise the recorded exception.

        The first attempt receives a copy of the result too, so that all attempts behave alike.
        """
        if self._error is not None:
            raise self._error
        value = pickle.loads(outcome.data)  # noqa: S301 - see `Journal._complete`
        if outcome.is_error:
            note = f"An earlier attempt of this run has recorded this error of {self.name}."
            # `add_note` fails for a restored HTTPError, which looks up attributes in its lost file.
            vars(value).setdefault("__notes__", []).append(note)
            raise value
        return value

    def _pickle_result(self, result: object) -> bytes:
        try:
            data = pickle.dumps(result)
            pickle.loads(data)  # noqa: S301 - it was pickled on the line above
        except Exception as error:
            refusal = self._refusal(
                f"the function's result cannot be pickled ({error}). Return plain data, such as "
                "the body of a response instead of the response"
            )
            return pickle.dumps(_UnrecordedResult(str(refusal)))
        return data

    def _pickle_error(self, error: Exception) -> bytes:
        """Pickle an exception. Many classes cannot be unpickled through their constructors."""
        for form in (error, _WithoutConstructor(error)):
            with suppress(Exception):
                data = pickle.dumps(form)
                copy = pickle.loads(data)  # noqa: S301 - it was pickled on the line above
                if type(copy) is type(error) and (form is not error or str(copy) == str(error)):
                    return Mask.current.apply(data)
        raise self._refusal(
            f"the {type(error).__name__} that the function raised cannot be pickled. Define that "
            "class at the top level of a module"
        ) from error

    def _refusal(self, reason: str) -> PeerdiscoError:
        return PeerdiscoError(f"once() has called {self.name}, but cannot record it: {reason}")


class _UnrecordedResult:
    """A placeholder for a result that cannot be pickled. Any use raises PeerdiscoError.

    A call that is made only for its effect, such as sending an email, therefore still works.
    """

    def __init__(self, reason: str) -> None:
        self._reason = reason

    def __reduce__(self) -> tuple[Any, ...]:
        return _UnrecordedResult, (self._reason,)

    def _refuse(self, *_: object) -> NoReturn:
        raise PeerdiscoError(self._reason)

    __getattr__ = __bool__ = __str__ = __iter__ = __getitem__ = __call__ = __enter__ = _refuse
    __exit__ = __eq__ = __hash__ = _refuse


class _WithoutConstructor:
    """A wrapper that pickles an exception so that unpickling does not call its constructor.

    The pickle contains the exception's class, and the arguments and attributes that can be pickled.
    """

    def __init__(self, error: Exception) -> None:
        self._error = error

    def __reduce__(self) -> tuple[Any, ...]:
        error = self._error
        arguments = tuple(value if _can_pickle(value) else str(value) for value in error.args)
        state = {name: value for name, value in vars(error).items() if _can_pickle(value)}
        if isinstance(error, OSError) and error.errno is not None:
            state |= {"errno": error.errno, "strerror": error.strerror}
        return _rebuild_error, (type(error), arguments, state)


def _rebuild_error(kind: type[Exception], arguments: tuple[Any, ...], state: dict[str, Any]) -> Any:
    error = kind.__new__(kind)
    for name, value in {"args": arguments, **state}.items():
        object.__setattr__(error, name, value)
    return error


def _can_pickle(value: object) -> bool:
    with suppress(Exception):
        pickle.loads(pickle.dumps(value))  # noqa: S301 - it was pickled on this line
        return True
    return False
