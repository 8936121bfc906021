"""Jobs whose stored outputs a runner may restore."""

import dataclasses

from msgspec.structs import replace

from peerdisco.messages import Input, Library
from peerdisco.spec.messages.task_messages import CachePlace, Finished, StoredTask
from peerdisco.spec.reports.warning_texts import NOT_REUSED
from tests.peerdisco.node.runner.conftest import new_machine

TEXT = Input(("raw://" + "%20".join(f"w{number % 70}" for number in range(200)),))


def words(line, params):
    print("reading")
    for word in line.split():
        yield word, 1


def unchanged(records, params):
    yield from records


class Jobs:
    """Runs each task as one of a new job, with the entries that the nodes have added."""

    def __init__(self, world, pack):
        self.world, self.pack = world, pack
        self.entries: list[StoredTask] = []
        self.libraries = {"python": "3.11.9"}
        self._count = 0

    async def find(self, libraries):
        return dict(self.libraries)

    async def versions(self, libraries):
        return dict(self.libraries)

    async def add(self, tag, entries):
        self.entries += entries

    async def start(self, name, build=""):
        machine = dataclasses.replace(new_machine(name), installation=self, build=build)
        node = await self.world.start(name, machine, workers_warm=0)
        node.add_entries = self.add
        return node

    async def run(self, node, inputs=(TEXT,), *, final=False, cached=True, **fields):
        """A task that is cached; or else one whose job fails, and that `stored` resumes."""
        self._count += 1
        if cached:
            fields = {"stored": self.entries[-1] if self.entries else None} | fields
            fields["cache"] = CachePlace("tag", b"key", (Library("numpy"),))
        task = self.world.assignment(self.pack, "map", inputs, partitions=5, final=final)
        fields = {"job": f"job@{self._count}", "wire": 3, "indexed": not final} | fields
        outcome = await node.runner.run(replace(task, **fields))
        assert isinstance(outcome, Finished), outcome
        return outcome

    async def reduce(self, node, outcome):
        inputs = [
            Input((one.url,), one.label, one.size, 0, one.records, digest=outcome.digest)
            for one in outcome.outputs
        ]
        return await node.runner.run(self.world.assignment(self.pack, "reduce", inputs, final=True))

    async def check(self, node, outcome):
        """A reader gets the words of TEXT."""
        records = await self.world.results(await self.reduce(node, outcome))
        assert sorted((f"w{number % 70}", 1) for number in range(200)) == sorted(records)


def why(outcome, beginning=NOT_REUSED):
    assert not outcome.made_by
    [warning] = [one for one in outcome.warnings if one.startswith(beginning)]
    return warning
