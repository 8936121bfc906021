"""JSON, which Disco brought along for older versions of Python."""

from json import dumps, loads

__all__ = ["dumps", "loads"]
