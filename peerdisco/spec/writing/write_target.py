"""The place that a write goes to: a tag, a folder or a single local file. This module is pure.

A job stores its target as the string `JobSpec.output`. The client parses that string once, and
passes the result to everything that depends on the kind of target.
"""

import enum
from dataclasses import dataclass

from peerdisco.spec.writing.written_output import is_tag, shown
from peerdisco_common.urls import has_scheme, tag_name


class TargetKind(enum.Enum):
    """What a write creates."""

    TAG = "parts in a tag"
    FOLDER = "parts in a folder that the nodes can reach"
    FILE = "one file on the client's machine"


@dataclass(frozen=True, slots=True)
class WriteTarget:
    """A parsed target. `str` returns the location without credentials, for use in messages.

    Attributes:
        location: The URL or path, exactly as the user has passed it.
    """

    location: str
    kind: TargetKind

    @classmethod
    def parse(cls, location: str) -> WriteTarget:
        if is_tag(location):
            return cls(location, TargetKind.TAG)
        return cls(location, TargetKind.FOLDER if has_scheme(location) else TargetKind.FILE)

    @property
    def is_tag(self) -> bool:
        return self.kind is TargetKind.TAG

    @property
    def is_file(self) -> bool:
        return self.kind is TargetKind.FILE

    @property
    def tag(self) -> str:
        """The name of the tag, without `tag://`."""
        assert self.is_tag
        return tag_name(self.location)

    def __str__(self) -> str:
        return shown(self.location)
