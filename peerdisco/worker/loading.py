"""A job's functions, unpickled: the one place in peerdisco where that happens.

Packs are cached for a job's next tasks, but unpickled again for every task: otherwise, changes that
a function makes to its globals or classes would affect later tasks in this worker. Next:
`tasks.py`, which calls the functions.
"""

from __future__ import annotations

import pickle
from collections import OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

import cloudpickle

from peerdisco import jobpack
from peerdisco.dataflow.files import Files
from peerdisco.functions.params import Params

PACKS_MAX = 4
"""Packs that a worker caches."""

# It has no other door. Where another version has none at all, equal classes may part.
_CLASSES: dict[str, type] = getattr(cloudpickle.cloudpickle, "_DYNAMIC_CLASS_TRACKER_BY_ID", {})
"""Classes of users' programs by an id that travels with them: who knows it gets the same class."""


class Loader(Protocol):
    """Unpickles what one task needs of a job."""

    def load(self, data: bytes, modules: tuple[str, ...], /) -> Any:
        """Unpickle; `modules` names the program's own ones, which travelled along."""


class PlainLoader:
    """Loads functions that stand for themselves, in no module."""

    def load(self, data: bytes, modules: tuple[str, ...], /) -> Any:
        """See Loader."""
        del modules
        return pickle.loads(data)  # noqa: S301 - the worker exists to run the user's code


class BadFunctions(ValueError):
    """The functions of a pack cannot be used on this node; the message is for their author."""


class MissingHere(BadFunctions):
    """They cannot be loaded on this node, as of a missing library, which another node may have."""


class WorkerFailed(BadFunctions):
    """The job's own worker process failed at a task, which another attempt may achieve."""


@dataclass(frozen=True, slots=True)
class Functions:
    """A job's functions by Disco's names, with the pickled parameters and who loads them."""

    named: Mapping[str, Any]
    payload: jobpack.Payload
    loader: Loader

    def get(self, name: str) -> Any:
        """The function or setting of that name, or None."""
        return self.named.get(name)

    def params(self) -> Any:
        """A fresh copy of the job's parameters, or empty ones. Raises BadFunctions."""
        params = _loaded("parameters", self.loader, self.payload.params, self.payload)
        return Params() if params is None else params


class FunctionCache:
    """The functions of the job packs used last.

    Arguments:
        loader: Makes a loader for each task.
    """

    def __init__(self, files: Files, loader: Callable[[], Loader] = PlainLoader) -> None:
        self._files = files
        self._loader = loader
        self._packs: OrderedDict[tuple[str, str], _Pickled] = OrderedDict()
        self._lasting_classes = frozenset(_CLASSES)
        self._prepared: dict[tuple[str, str], Functions] = {}

    def prepare(self, pack_id: str, path: str) -> Functions | None:
        """Load ahead what is asked for next; None when that fails, as it will when it is."""
        try:
            functions = self.load(pack_id, path)
        except Exception:
            return None
        self._prepared = {(pack_id, path): functions}
        return functions

    def load(self, pack_id: str, path: str) -> Functions:
        """The functions of a pack. Raises OSError, BadPack, and BadFunctions."""
        slot = (pack_id, path)
        if (prepared := self._prepared.pop(slot, None)) is not None:
            return prepared
        for class_id in list(_CLASSES):
            if class_id not in self._lasting_classes:
                _CLASSES.pop(class_id, None)  # the previous task may have changed it
        pickled = self._packs.pop(slot, None) or _read(self._files, path)
        self._packs[slot] = pickled
        if len(self._packs) > PACKS_MAX:
            self._packs.popitem(last=False)
        return pickled.load(self._loader())


@dataclass(frozen=True, slots=True)
class _Pickled:
    """A pack's content, with the version of cloudpickle that wrote it."""

    payload: jobpack.Payload
    cloudpickle: str

    def load(self, loader: Loader) -> Functions:
        try:
            named = _loaded("functions", loader, self.payload.functions, self.payload)
        except BadFunctions as error:
            if self.cloudpickle == cloudpickle.__version__:
                raise
            versions = (
                f"made with cloudpickle {self.cloudpickle}, this node has {cloudpickle.__version__}"
            )
            raise type(error)(f"{error} ({versions})") from error
        if not isinstance(named, dict):
            raise BadFunctions("the job pack does not contain named functions")
        return Functions(named, self.payload, loader)


def _read(files: Files, path: str) -> _Pickled:
    with files.open_read(path) as file:
        data = file.read()
    pack = jobpack.parse(data)
    return _Pickled(jobpack.payload(data, pack), pack.cloudpickle)


def _loaded(what: str, loader: Loader, data: bytes, payload: jobpack.Payload) -> Any:
    try:
        return loader.load(data, payload.modules)
    except Exception as error:
        reason = f"{type(error).__name__}: {error}"
        raise MissingHere(
            f"cannot load the job's {what} on this node: {reason}. Modules that are "
            "installed on your machine must also be installed on the nodes"
        ) from error
