"""Placeholders for pickled objects that are only described instead of being rebuilt.

Commands print records whose classes only the job's program has; a placeholder shows such an
object's contents. See also `unpickler.py`, which creates them.
"""

from typing import Any


class Named:
    """A class or function that a pickle names."""

    __slots__ = ("module", "name")

    def __init__(self, module: str, name: str) -> None:
        self.module = module
        self.name = name

    def __repr__(self) -> str:
        return self.name


class Placeholder:
    """A description of an object in a pickle, used for display when the object is not rebuilt.

    Attributes:
        factory: The class or function that would have built it.
        parts: The positional arguments and items, in order.
        fields: Attributes by their names.
    """

    __slots__ = ("factory", "fields", "parts")

    def __init__(self, factory: object, parts: tuple[Any, ...]) -> None:
        self.factory = factory
        self.parts = list(parts)
        self.fields: dict[Any, Any] = {}

    def fill(self, state: Any) -> None:
        """Add the attributes from an object's pickled state."""
        for part in state if type(state) is tuple else (state,):
            if type(part) is dict:
                self.fields.update(part)
            elif part is not None:
                self.parts += part if type(part) is list else [part]

    @property
    def name(self) -> str:
        return str(getattr(self.factory, "__name__", self.factory))
