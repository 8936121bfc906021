"""Chooses the name of a query's jobs, if the user has given none."""

import re
from collections.abc import Mapping
from typing import Any

from peerdisco.client.names import DefaultName
from peerdisco.client.steps.current import current_run
from peerdisco.dataset.plan.nodes import Node, walk

SOURCES_MAX = 2
TOPIC_CHARACTERS_MAX = 48
"""This fits the name of any schedule, and leaves room for the suffixes of a write's jobs."""
_HARMLESS = re.compile(r"tag://[\w:-]+|(?!(?i:https?|raw):)\w+://[\w.-]*/[^@#;]*|(?:\w:)?[^@#;:]+")
"""Tags, files and objects. Other URLs stay out of names, because even a path may hold a token."""
_NO_LOCATION = re.compile(r"items|[\d,]+ inputs")


def choose_name(query: Node, options: Mapping[str, Any]) -> str:
    """Return the prefix of a query's job: the user's `name`, or one such as `dataset-orders`."""
    name = options.get("name")
    if name is None:
        name = DefaultName("dataset")
    # A cache is found by the name, so that name must not change with the files or the run.
    if not isinstance(name, DefaultName) or options.get("cache"):
        return str(name)
    sources = dict.fromkeys(_find_stem(node.source.name) for node in walk(query) if node.source)
    topic = current_run().partition("@")[0] or "-".join([*filter(None, sources)][:SOURCES_MAX])
    topic = re.sub(r"[^A-Za-z0-9_-]+", "_", topic)[:TOPIC_CHARACTERS_MAX].strip("_-")
    # The ending `-rows` marks the first job of an upsert.
    return re.sub(r"-rows$", "_rows", f"{name}-{topic}".rstrip("-"))


def _find_stem(source: str) -> str:
    """Return the last part of a location that is no pattern, without its extensions, or ""."""
    location = re.sub(r"^the new files for | \((version|snapshot) \d+\)$", "", source)
    if _NO_LOCATION.fullmatch(location) or not _HARMLESS.fullmatch(location):
        return ""
    parts = location.rpartition("://")[2].split("/")
    stems = (part.partition(".")[0] for part in reversed(parts) if not re.search(r"[*\[]", part))
    return next(filter(None, stems), "")
