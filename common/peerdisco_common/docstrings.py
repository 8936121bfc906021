"""Reads the descriptions of a class's attributes from its docstring."""

import functools
import inspect
import re
from collections.abc import Mapping

_ATTRIBUTE = re.compile(r"^ {4}(\w+): (.*(?:\n {8}.*)*)", re.MULTILINE)


@functools.cache
def parse_attributes(docstring: str | None) -> Mapping[str, str]:
    """Return the entries of a docstring's `Attributes:` section, each as one line."""
    entries = _ATTRIBUTE.findall(inspect.cleandoc(docstring or ""))
    return {name: " ".join(text.split()) for name, text in entries}
