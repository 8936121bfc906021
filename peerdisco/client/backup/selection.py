"""Selects the tags for a backup or a restore by their names, and finds their tokens."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Self

from peerdisco.client.errors import BadInput
from peerdisco.client.tagging.tagnames import InvalidTag, istag, tagname
from peerdisco_common.urls import (
    CLEANED_TAG,
    DISCO_RESULTS_TAG,
    INPUT_TAG,
    JOB_TAG,
    OOB_TAG,
    PINNED_INPUTS_TAG,
    REUSE_TAG,
    RUN_TAG,
    tag_name,
)

OF_JOBS = (JOB_TAG, INPUT_TAG, PINNED_INPUTS_TAG, CLEANED_TAG, REUSE_TAG, RUN_TAG)
"""The prefixes of the tags that jobs create for their own use."""
SAVED_BY_PROGRAMS = (OOB_TAG, DISCO_RESULTS_TAG)
"""The exceptions among the prefixes of `OF_JOBS`: tags that programs have saved."""
ASKS_FOR_JOBS = "disco:"
_PATTERN = re.compile(r"[A-Za-z0-9_\-@:*?\[\]!]+")


@dataclass(frozen=True, slots=True)
class TagSelection:
    """Selects tags by name patterns with shell wildcards; no `patterns` means all tags."""

    patterns: tuple[str, ...]
    exclude: tuple[str, ...]

    @classmethod
    def of(cls, patterns: str | Iterable[str], exclude: str | Iterable[str]) -> Self:
        """Create a selection from the user's patterns. Raises BadInput if a pattern is invalid."""
        return cls(_check_patterns(patterns), _check_patterns(exclude))

    def matching(self, name: str) -> list[str]:
        matches = [pattern for pattern in self.patterns or ("*",) if fnmatchcase(name, pattern)]
        return [] if self.excludes(name) else matches

    def excludes(self, name: str) -> bool:
        """Return True if a tag is excluded, which applies even if another tag refers to it."""
        return any(fnmatchcase(name, pattern) for pattern in self.exclude)

    def prefixes(self) -> list[str]:
        """Return the literal prefixes of the patterns, which are used to list candidate tags."""
        return sorted({re.split(r"[*?\[\]!]", pattern)[0] for pattern in self.patterns or ("*",)})


def is_asked_for(name: str, pattern: str) -> bool:
    """Return True if a tag whose name matches `pattern` should be selected.

    The internal tags of jobs are selected only by patterns that begin with `disco:`.
    """
    is_of_job = name.startswith(OF_JOBS) and not name.startswith(SAVED_BY_PROGRAMS)
    return pattern.startswith(ASKS_FOR_JOBS) or not is_of_job


def token_of(name: str, tokens: Mapping[str, str] | None) -> str | None:
    """Return the token of the first pattern that matches a tag, or None."""
    return next(
        (token for pattern, token in (tokens or {}).items() if fnmatchcase(name, pattern)), None
    )


def inner_tags(entries: Iterable[Sequence[str]]) -> Iterator[str]:
    """Yield the names of the tags that a tag's entries refer to."""
    return filter(None, (inner_tag(url) for entry in entries for url in entry))


def inner_tag(url: str) -> str | None:
    """Return the name of the tag that a URL refers to, or None."""
    try:
        return tagname(url) if istag(url) else None
    except InvalidTag:
        return None


def _check_patterns(patterns: str | Iterable[str]) -> tuple[str, ...]:
    names = tuple(map(tag_name, [patterns] if isinstance(patterns, str) else patterns))
    for name in names:
        if not _PATTERN.fullmatch(name):
            raise BadInput(f"{name!r:.100} is neither a tag nor a pattern such as 'logs:*'")
    return names
