"""Programs that change what they pass, judged by a model of the rule in `docs/functions.md`.

The model pickles the function when it is given, and each item when it is yielded. Another process
loads both anew for each call. It knows nothing of sizes.
"""

import pickle
import subprocess
import sys
from contextlib import contextmanager
from itertools import count
from types import ModuleType

import cloudpickle
import pytest
from hypothesis import example
from hypothesis import strategies as st

import peerdisco
from tests.differential.examples import differential

pytestmark = pytest.mark.ci

pytest.importorskip("numpy")

SETTINGS = "RATE = 1\nLIMITS = [1]\n"

PROGRAM = """
import zlib
import numpy
import {settings} as settings

OFFSET, TABLE, UNSET, LATE = 0, {{"a": 0}}, object(), [0]
MEMO = {{}}
WEIGHTS = numpy.zeros({size} // 8 + 1)


class Box:
    scale = 1

    def __init__(self, content):
        self.content = content


class Defaults:
    level = depth = 0

    def kind(self):
        return "plain"


class Flags(Defaults):
    level = 0


class Tuned(Defaults):
    pass


def remove(kind, name):
    if name in vars(kind):
        delattr(kind, name)


def shown_class(kind):
    return kind.level, kind.depth, kind().kind(), getattr(kind, "extra", None)


def reader(data):
    return lambda: data


def with_default(data):
    return lambda given=data, unset=UNSET: (given, unset is UNSET, LATE[0])


def helper():
    return 0


def unnamed():
    return 0


def shown(value, seen):
    '''All of a value, with the objects that it has twice. It then spoils the value.'''
    if isinstance(value, int | str | bytes):
        return zlib.crc32(repr(value).encode())
    if isinstance(value, tuple):
        return [shown(one, seen) for one in value]
    if isinstance(value, type):
        return shown_class(value)
    if id(value) in seen:
        return "again", seen[id(value)][0]
    seen[id(value)] = len(seen), value
    if getattr(value, "__name__", "") == "helper":  # a global, too: changes to those stay
        return value()
    if callable(value):
        value.calls = getattr(value, "calls", 0) + 1
        return value.calls, shown(value(), seen)
    if isinstance(value, Box):
        return value.scale, shown(value.content, seen)
    if isinstance(value, dict):
        return [shown(one, seen) for one in value.values()]
    if isinstance(value, list):
        found = len(value), [shown(one, seen) for one in (*value[:2], value[-1])]
        value.append(-1)
    else:
        found = zlib.crc32(bytes(value))
        value[-1] = 255
    return found


def look(*arguments):
    variables = OFFSET, dict(TABLE), WEIGHTS[0], settings.RATE, settings.LIMITS[:], Box.scale
    variables += shown_class(Tuned)
    return variables, MEMO.setdefault(0, variables), helper(), shown(arguments, {{}})


array = numpy.zeros({size} // 8 + 1)
buffer = bytearray({size} + 2)
numbers = list(range({size} // 100 + 2))
rows = [[number] for number in range({size} // 100 + 2)]
mixed = {{"array": array, "rows": rows, "text": "x" * {size}}}
box = Box([[0], bytes({size}), buffer])
read = reader(numbers)
"""

VALUES = (
    *("array", "buffer", "numbers", "rows", "rows[1]", "mixed", "box", "box.content[0]", "Flags"),
    *("read", "reader(array)", "reader(rows[1])", "with_default(buffer)", "Box(numbers)", "7"),
    *(
        "{'again': mixed}",
        "list(numbers)",
        "array.copy()",
        "helper",
        "unnamed",
    ),
)
CHANGES = (
    *("array[0] = {}", "buffer[0] = {}", "numbers[0] = {}", "rows[1][0] = {}", "OFFSET = {}"),
    *("rows[1] = [{}]", "mixed['n'] = {}", "box.content[0][0] = {}", "Flags.level = {}"),
    *("Box.scale = {}", "TABLE['a'] = {}", "WEIGHTS[0] = {}", "settings.RATE = {}"),
    *("settings.LIMITS[0] = {}", "LATE[0] = {}", "def helper(): return {}"),
    *(
        change.replace("CLASS", name)
        for name in ("Flags", "Tuned")
        for change in (
            *("CLASS.depth = {}", "remove(CLASS, 'depth')", "CLASS.extra = {}"),
            *("remove(CLASS, 'extra')", "CLASS.kind = lambda self: {}", "remove(CLASS, 'kind')"),
            "CLASS.kind = Defaults.kind",
        )
    ),
)
SIZES = (0, 3000, 5000, 15_000, 18_000, 240_000, 280_000, 900_000, 1_100_000)
"""On both sides of each threshold of `peerdisco/items/`."""

changes = st.builds(str.format, st.sampled_from(CHANGES), st.integers(0, 2))
items = st.lists(st.sampled_from(VALUES), min_size=2, max_size=2).map(", ".join)


@st.composite
def loops(draw):
    """Steps (changes, item); items recur, since that is when less is sent."""
    some = st.sampled_from(draw(st.lists(items, min_size=1, max_size=3)))
    return draw(st.lists(st.tuples(st.lists(changes, max_size=3), some), min_size=2, max_size=7))


MODEL = """
import pickle, sys
from cloudpickle import cloudpickle
results = []
for function, item in pickle.load(sys.stdin.buffer):
    cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID.clear()  # or classes would outlive a call
    arguments = pickle.loads(item)  # first, since the classes of its objects are the function's
    results.append(pickle.loads(function)(*arguments))
pickle.dump(results, sys.stdout.buffer)
"""

_numbers = count()


@contextmanager
def program(size, folder):
    """The variables of a new program."""
    names = [f"{part}_{next(_numbers)}" for part in ("settings", "program")]
    sources = SETTINGS, PROGRAM.format(settings=names[0], size=size)
    try:
        for name, source in zip(names, sources, strict=True):
            module = sys.modules[name] = ModuleType(name)
            module.__file__ = str(folder / f"{name}.py")
            exec(source, vars(module))
        yield vars(module)
    finally:
        for name in names:
            del sys.modules[name]


def yielded(space, loop):
    for statements, item in loop:
        exec("\n".join(statements), space)
        yield eval(f"({item},)", space)


def columns(rows):
    """The two iterables of a map, of which only the first runs the program."""
    last = []

    def firsts():
        for last[:] in rows:
            yield last[0]

    return firsts(), (last[1] for _ in count())


def snapshot(space, value):
    modules = space["settings"], sys.modules[space["__name__"]]
    for module in modules:
        cloudpickle.register_pickle_by_value(module)
    try:
        return cloudpickle.dumps(value)
    finally:
        for module in modules:
            cloudpickle.unregister_pickle_by_value(module)


def modelled(space, loops, way):
    calls = []
    for loop in loops:
        rows = yielded(space, loop)
        rows = list(rows) if way in ("map of lists", "joblib") else rows
        function = snapshot(space, space["look"])
        for row in rows:
            function = snapshot(space, space["look"]) if way == "submit" else function
            calls.append((function, snapshot(space, row)))
    command = [sys.executable, "-c", MODEL]
    done = subprocess.run(command, input=pickle.dumps(calls), stdout=subprocess.PIPE, check=True)
    return pickle.loads(done.stdout)


def computed(space, loops, way, peer):
    """All loops are given to the cluster before any result is read, where the way allows that."""
    look = space["look"]
    rows = [yielded(space, loop) for loop in loops]
    if way == "joblib":
        joblib = pytest.importorskip("joblib")
        pytest.importorskip("peerdisco.joblib")
        parallel = joblib.Parallel(backend="peerdisco", peer=peer, batch_size=1, n_jobs=2)
        results = [parallel([joblib.delayed(look)(*row) for row in some]) for some in rows]
    elif way == "map":
        results = [peerdisco.map(look, *columns(some), peer=peer) for some in rows]
    elif way == "map of lists":
        results = [peerdisco.map(look, *zip(*some, strict=True), peer=peer) for some in rows]
    else:
        with peerdisco.Executor(peer=peer) as executor:
            if way == "submit":
                futures = [executor.submit(look, *row) for some in rows for row in some]
                results = [(future.result() for future in futures)]
            else:
                results = [executor.map(look, *columns(some)) for some in rows]
    return [one for some in results for one in some]


@pytest.mark.parametrize("entrance", ["map", "map of lists", "Executor.map", "submit", "joblib"])
@differential(4, size=st.sampled_from(SIZES), loops=st.lists(loops(), min_size=1, max_size=3))
@example(
    size=1_100_000,
    loops=[
        [([f"array[0] = {n}", f"OFFSET = {n}"], "reader(array), numbers") for n in (0, 1, 0)],
        [([f"Flags.level = {n}", f"rows[1][0] = {n}"], "Flags, rows") for n in (1, 2)],
        [([f"Box.scale = {n}", f"LATE[0] = {n}"], "box, with_default(buffer)") for n in (2, 0)],
        [
            (
                [change.replace("CLASS", name) for name in ("Flags", "Tuned")],
                "Flags, (helper, unnamed)",
            )
            for change in (
                "CLASS.depth, CLASS.extra, CLASS.kind = 1, 1, lambda self: 1",
                "CLASS.depth, CLASS.kind = 0, Defaults.kind; del CLASS.extra",
                "CLASS.depth, CLASS.kind = 2, lambda self: 2",
                "del CLASS.depth, CLASS.kind",
            )
        ],
    ],
)
def test_calls_get_what_the_rule_says(whole_node, tmp_path, entrance, size, loops):
    with program(size, tmp_path) as space:
        expected = modelled(space, loops, entrance)
    with program(size, tmp_path) as space:
        assert expected == computed(space, loops, entrance, whole_node.address)
