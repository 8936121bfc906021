"""JSON, which Disco bundled for older versions of Python."""

from json import dumps, loads

__all__ = ["dumps", "loads"]
