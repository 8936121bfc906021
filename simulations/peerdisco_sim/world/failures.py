"""Represents rule violations as values that are recorded, instead of as exceptions.

asyncio would swallow an assertion that is raised in a callback.
"""

import traceback
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Failure:
    """One violation of a rule.

    Attributes:
        at: Virtual second.
        name: The violated rule, as a short stable name.
        detail: The observation, possibly many lines.
        node: Name of the node, empty when it concerns none in particular.
    """

    at: float
    name: str
    detail: str
    node: str = ""

    def line(self) -> str:
        where = f" on {self.node}" if self.node else ""
        return f"t={self.at:.6f}: {self.name}{where}: {self.gist}"

    @property
    def gist(self) -> str:
        """The last line of the detail. For a traceback, this line contains the exception."""
        return (self.detail.strip().splitlines() or [""])[-1]


def describe(context: Mapping[str, Any]) -> str:
    """Format the context of asyncio's exception handler as a message with any traceback."""
    message = str(context.get("message", "unhandled exception"))
    error = context.get("exception")
    if not isinstance(error, BaseException):
        return message
    return f"{message}\n{''.join(traceback.format_exception(error)).rstrip()}"
