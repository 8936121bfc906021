"""Every tag has a unique path that is safe on disks."""

import itertools
import random

import pytest

from peerdisco.client.filesystem import path_of, tag_of

pytestmark = pytest.mark.ci


def names():
    """All short names of a few special characters, and random longer ones."""
    draws = random.Random(5)
    short = [
        "".join(name) for size in range(1, 6) for name in itertools.product("a2@:f", repeat=size)
    ]
    return short + ["".join(draws.choices("ab25ef0@@@::-_A", k=9)) for _ in range(20_000)]


def test_paths_of_tags_are_unique_and_reversible():
    paths: dict[str, str] = {}
    for tag in names():
        path = path_of(tag)
        assert tag_of(path) == tag
        assert paths.setdefault(path, tag) == tag
        assert not {"", ".", ".."} & set(path.split("/")), (tag, path)


@pytest.mark.parametrize(
    ("tag", "path"),
    [
        ("logs:2026@csv", "logs/2026.csv"),
        ("b@@3dx", "b=x"),
        ("shared:@@:@@:escaped@txt", "shared/@@/@@/escaped.txt"),
        ("a::b", "a/:b"),
        (":a:", ":a:"),
        ("a@@2f@@00", "a@@2f@@00"),
    ],
)
def test_only_special_characters_are_escaped(tag, path):
    assert path_of(tag) == path
