"""Builds the requests that a worker pool receives."""

import hashlib

from msgspec.structs import replace

from peerdisco.spec.messages.task_messages import Assignment
from peerdisco.worker.messages import (
    InputKind,
    LocalInput,
    RunTask,
)
from peerdisco_sim.world.processes import computing
from tests.peerdisco.node.runner.conftest import (
    pack_of,
)


def obey(line, params):
    if line == "stall":
        computing().spend(1000.0)
    computing().is_doomed = line == "crash"
    return [(line, 1)]


def request_of(machine, name="one", **functions):
    """A task of the job of that name, whose pack lies on the machine."""
    data = pack_of({"map": obey, "name": name} | functions)
    pack = hashlib.sha256(data).hexdigest()
    machine.disk.files.create(pack).write(0, data)
    return saying(
        "x",
        RunTask(Assignment("job", pack, 0, "map", 0, 0, 0, (), 0, False), pack, (), "out", 1 << 20),
    )


def saying(text, request):
    return replace(request, inputs=(LocalInput("raw://x", InputKind.TEXT, text=text),))
