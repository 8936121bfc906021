"""Groups small, consecutive input files, so that one task reads several.

Pure: it does no I/O and reads no clock.

The client measures the files (`client/jobs/small_files.py`), and the coordinator forms the groups.
A hash of each file's name decides whether a group ends after that file. Adding or removing a file
therefore changes only the groups around it, and all other groups stay in the cache.

Several small inputs with different names can also share a task, as a *team*.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b

from peerdisco.messages import FileGroups, Input
from peerdisco.spec.messages.stage_messages import StageSpec

LONGEST_FACTOR = 2
"""A group ends at this multiple of the average length, whatever the names of its files are."""

_CHUNK_PREFIX = re.compile(r"^\w+ \d+ to \d+ of ")


def group_files(
    numbers: Iterable[int], inputs: Sequence[Input], rules: Sequence[FileGroups]
) -> Iterator[range]:
    """Divide some of a job's inputs into groups, one for each task.

    `numbers` contains the input numbers in ascending order. Each group is a range of these numbers.
    """
    lengths = {rule.name: rule.length for rule in rules}
    teams = {rule.name: rule.team for rule in rules if rule.team}
    by_folder = {rule.name for rule in rules if rule.by_folder}
    large = {url for rule in rules for url in rule.large}

    def average_length(file: Input) -> int:
        is_small = bool(file.urls) and file.split is None and file.urls[0] not in large
        return max(1, lengths.get(file.name, 1)) if is_small else 1

    def may_extend(group: range, number: int) -> bool:
        if not rules or number != group.stop:
            return False
        last = inputs[number - 1]
        following = inputs[number]
        if last.name in teams and teams[last.name] == teams.get(following.name):
            return all(file.urls and file.split is None for file in (last, following))
        length = min(average_length(last), average_length(following))
        if length == 1 or last.name != following.name:
            return False
        if last.name in by_folder and _find_folder(last) != _find_folder(following):
            return False
        return len(group) < LONGEST_FACTOR * length and _hash_name(last) % length != 0

    group = range(0)
    for number in numbers:
        if group and may_extend(group, number):
            group = range(group.start, number + 1)
            continue
        if group:
            yield group
        group = range(number, number + 1)
    if group:
        yield group


def add_teams(rules: Iterable[FileGroups], stages: Sequence[StageSpec]) -> tuple[FileGroups, ...]:
    """Add file grouping rules for the named inputs that must be read by a common task.

    An input that already has a rule keeps it.
    """
    by_name = {rule.name: rule for rule in rules}
    for entry in (entry for stage in stages for entry in stage.inputs if entry.team):
        by_name.setdefault(entry.name, FileGroups(entry.name, 1, team=entry.team))
    return tuple(by_name.values())


def _find_folder(file: Input) -> str:
    return _CHUNK_PREFIX.sub("", file.origin or file.urls[0]).rpartition("/")[0]


def _hash_name(file: Input) -> int:
    name = (file.origin or file.urls[0]).encode(errors="surrogatepass")
    return int.from_bytes(blake2b(name, digest_size=4).digest())
