"""Job packs are checked before anything is unpickled."""

import importlib
import importlib.util
import pickle
import sys
import threading
import tracemalloc

import cloudpickle
import msgspec
import pytest

from peerdisco.jobpack import (
    ALIGNMENT,
    ITEMS_MAX,
    MAGIC,
    PYTHON,
    BadPack,
    PythonMismatch,
    Unpicklable,
    build,
    find_buffers,
    parse,
    payload,
    read_spec,
    replace_spec,
)
from peerdisco.messages import INPUTS_MAX, WIRE, JobSpec
from peerdisco.program.pickling import OMITTED_BYTES_MIN
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.wire_versions import Feature
from peerdisco.worker.program.definitions import Definitions
from peerdisco_common.codec import encode
from peerdisco_sim.workloads.programs import add_up, count_words

pytestmark = pytest.mark.ci


def spec(python=PYTHON):
    stages = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))
    return JobSpec("count@1", "ada@home", stages, (("raw://a",),), 2, python)


@pytest.mark.quick
def test_a_pack_has_the_job_and_its_functions():
    threshold = 3
    data = build(spec(), {"map": lambda x: x > threshold, "sort": True, "params": {"n": 1}})
    pack = parse(data)
    assert (spec(), cloudpickle.__version__) == (pack.spec, pack.cloudpickle)
    parts = payload(data)
    functions = pickle.loads(parts.functions)
    assert (True, True) == (functions["map"](4), functions["sort"])
    assert pickle.loads(parts.params) == {"n": 1}


@pytest.mark.quick
@pytest.mark.parametrize("name", ["", "a.b", "a/b", "a b", "ä", "x" * 257])
def test_a_name_that_is_too_long_for_a_tag_is_refused(name):
    """Regression: such a job ran, and then could never be archived."""
    odd = msgspec.structs.replace(spec(), name=name)
    with pytest.raises(BadPack, match="name"):
        parse(build(odd, {"map": len}))


@pytest.mark.quick
@pytest.mark.parametrize("owner", ["me\nforged", "\x1b[2J", "o" * 256])
async def test_an_owner_with_unprintable_characters_is_refused(owner):
    odd = msgspec.structs.replace(spec(), owner=owner)
    with pytest.raises(BadPack, match=r"invalid job owner .* 255 printable"):
        build(odd, {"map": len})
    with pytest.raises(BadPack, match=r"invalid job owner .* 255 printable"):
        await read_spec(_packed(encode([odd, "3"])))


@pytest.mark.quick
async def test_jobs_of_earlier_releases_may_have_any_owner():
    odd = msgspec.structs.replace(spec(), owner="me\nforged")
    assert parse(_packed(encode([odd, "3"]))).spec == odd


@pytest.mark.quick
@pytest.mark.parametrize("owner", ["", "ada@home", "José <josé@example.org>", "o" * 255])
async def test_ordinary_owners_are_accepted(owner):
    plain = msgspec.structs.replace(spec(), owner=owner)
    assert await read_spec(build(plain, {"map": len})) == plain


def _packed(header):
    return MAGIC + len(header).to_bytes(4, "big") + header + b"\x00"


async def test_a_header_that_would_decode_to_a_gigabyte_is_refused_early(monkeypatch):
    """At a twentieth of the size, since tracing is slow."""
    monkeypatch.setattr("peerdisco.jobpack.ITEMS_MAX", ITEMS_MAX // 20)
    assert 100 * ITEMS_MAX < 1 << 28, "an empty list takes less than 100 bytes"
    lists = 11 * ITEMS_MAX // 20
    header = b"\x9a" + lists.to_bytes(4, "big") + b"\x80" * lists
    tracemalloc.start()
    try:
        with pytest.raises(BadPack, match=f"more than {INPUTS_MAX} inputs"):
            await read_spec(_packed(header))
        assert tracemalloc.get_traced_memory()[1] < 10 * len(header)
    finally:
        tracemalloc.stop()


async def test_a_job_may_have_as_many_inputs_as_in_earlier_releases():
    inputs = tuple((f"blob:b3-{n:064x}", f"disco://localhost/{n}") for n in range(INPUTS_MAX))
    origins = tuple(f"lines 1 to {n} of file" for n in range(INPUTS_MAX))
    large = msgspec.structs.replace(spec(), inputs=inputs, origins=origins)
    assert await read_spec(build(large, {"map": len})) == large


@pytest.mark.quick
def test_parsing_never_unpickles():
    class Bomb:
        def __reduce__(self):
            return sys.exit, ("unpickled",)

    data = build(spec(), {"map": Bomb()})
    pack = parse(data)
    assert spec() == pack.spec
    assert payload(data).functions


@pytest.mark.quick
def test_other_bytes_are_not_a_job_pack():
    with pytest.raises(BadPack, match="not a job pack"):
        parse(b"#!/usr/bin/python\n and more")


@pytest.mark.quick
def test_a_truncated_pack_is_refused():
    data = build(spec(), {"map": len})
    for size in range(len(data)):
        with pytest.raises(BadPack):
            payload(data[:size])


@pytest.mark.quick
def test_a_truncated_header_is_reported():
    with pytest.raises(BadPack, match="truncated"):
        parse(build(spec(), {"map": len})[:20])
    with pytest.raises(BadPack, match="truncated"):
        parse(MAGIC[:4])


@pytest.mark.quick
def test_an_unknown_version_is_reported():
    with pytest.raises(BadPack, match=f"version {WIRE + 1}"):
        parse(MAGIC[:-1] + bytes([WIRE + 1]) + bytes(20))


@pytest.mark.quick
def test_a_damaged_header_is_refused():
    data = bytearray(build(spec(), {"map": len}))
    data[12] ^= 0xFF
    with pytest.raises(BadPack, match="header is damaged"):
        parse(bytes(data))


@pytest.mark.quick
def test_a_header_of_an_absurd_length_is_not_read():
    with pytest.raises(BadPack, match="claims"):
        parse(MAGIC + b"\xff\xff\xff\xff" + bytes(20))


@pytest.mark.quick
def test_another_python_minor_version_is_refused_naming_both():
    data = build(spec("3.99"), {"map": len})
    with pytest.raises(PythonMismatch, match=rf"Python 3\.99, but this node runs Python {PYTHON}"):
        parse(data)
    assert parse(data, python="3.99").spec.python == "3.99"


@pytest.mark.quick
def test_nodes_that_only_forward_a_pack_accept_any_python():
    assert parse(build(spec("3.99"), {"map": len}), python=None).spec.python == "3.99"


THREAD = threading.Thread()


@pytest.mark.quick
def test_a_function_that_cannot_be_pickled_is_named_with_the_cause():
    thread = threading.Thread()

    def closing_over(entry, params):
        yield entry, thread.name

    with pytest.raises(Unpicklable, match=r"map function cannot .* closure variable 'thread'"):
        build(spec(), {"map": closing_over, "reduce": len})


@pytest.mark.quick
def test_a_global_that_cannot_be_pickled_is_named():
    def using_a_global(records, params):
        return records, THREAD.name

    with pytest.raises(Unpicklable, match=r"reduce function cannot .* global 'THREAD'"):
        build(spec(), {"map": len, "reduce": using_a_global})


@pytest.mark.quick
def test_params_that_cannot_be_pickled_are_named():
    with pytest.raises(Unpicklable, match="params cannot be sent"):
        build(spec(), {"map": len, "params": threading.Thread()})


class Connections(threading.local):
    """Connections of one thread."""


@pytest.mark.quick
def test_locks_and_thread_locals_are_sent_as_new_ones():
    """Modules protect caches with them, which have no meaning in a task."""
    local = Connections()
    local.one = "connection"
    guards = [threading.Lock(), threading.RLock(), threading.Condition(), threading.Semaphore(2)]
    event = threading.Event()
    event.set()
    for guard in guards:
        guard.acquire()
    data = build(spec(), {"map": len, "params": (guards, event, local)})
    there, event_there, local_there = pickle.loads(payload(data).params)
    assert all(guard.acquire(blocking=False) for guard in there[:3])
    assert event_there.is_set()
    assert type(local_there).__name__ == "Connections"
    assert not vars(local_there)


@pytest.mark.quick
def test_modules_of_the_user_are_sent_with_the_functions(tmp_path):
    source = tmp_path / "own_helpers_of_the_user.py"
    source.write_text("FACTOR = 3\ndef triple(number):\n    return FACTOR * number\n")
    loader = importlib.util.spec_from_file_location(source.stem, source)
    assert loader is not None
    assert loader.loader is not None
    module = importlib.util.module_from_spec(loader)
    sys.modules[source.stem] = module
    try:
        loader.loader.exec_module(module)
        by_reference = cloudpickle.list_registry_pickle_by_value()
        data = build(spec(), {"map": lambda number: module.triple(number), "reduce": module.triple})
        assert by_reference == cloudpickle.list_registry_pickle_by_value()
    finally:
        del sys.modules[source.stem]
    functions = pickle.loads(payload(data).functions)
    assert (6, 9) == (functions["map"](2), functions["reduce"](3))


@pytest.mark.quick
def test_a_pack_does_not_depend_on_other_modules_of_the_program(tmp_path, monkeypatch):
    (tmp_path / "program.py").write_text("")
    alone = build(spec(), {"map": count_words, "reduce": add_up})
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "program", importlib.import_module("program"))
    assert alone == build(spec(), {"map": count_words, "reduce": add_up})


@pytest.mark.parametrize(
    "files",
    [
        {
            "own_job.py": "import functools\n@functools.cache\n"
            "def power(n): return 2 * power(n - 1) if n else 1\n"
            "def map(n): return power(n)\n"
        },
        {
            "own_job.py": "import functools, math, operator\n"
            "log2 = functools.cache(math.log2)\n"
            "double = functools.cache(functools.partial(operator.mul, 2))\n"
            "def map(n): return int(double(log2(2 ** 16)))\n"
        },
        {
            "peerdisco_helpers.py": "def power(n): return 2 ** n\n",
            "own_job.py": "from peerdisco_helpers import power\ndef map(n): return power(n)\n",
        },
        {
            "own_folder/text.py": "def power(n): return 2 ** n\n",
            "own_job.py": "import own_folder.text\ndef map(n): return own_folder.text.power(n)\n",
        },
    ],
    ids=[
        "a function with a cache",
        "a cache before a library's function",
        "a module called like ours",
        "a folder without __init__.py",
    ],
)
def test_nodes_do_not_need_the_files_of_the_user(files, tmp_path, monkeypatch):
    for name, source in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(source)
    before = set(sys.modules)
    with monkeypatch.context() as here:
        here.syspath_prepend(tmp_path)
        data = build(spec(), {"map": importlib.import_module("own_job").map})
    for name in set(sys.modules) - before:
        del sys.modules[name]
    importlib.invalidate_caches()
    assert pickle.loads(payload(data).functions)["map"](5) == 32


def test_own_modules_that_a_function_imports_while_it_runs_travel_whole(tmp_path, monkeypatch):
    """Regression: only those at the top of a file did; what cannot travel stays behind alone."""
    (tmp_path / "own_late.py").write_text(
        "import threading\nlines = (line for line in ())\nBASE = 2\n"
        "def power(n):\n    from own_package import deep\n    return deep.raised(BASE, n)\n"
    )
    (tmp_path / "own_package").mkdir()
    (tmp_path / "own_package" / "__init__.py").write_text("")
    (tmp_path / "own_package" / "deep.py").write_text("def raised(a, b): return a ** b\n")

    def late(n):
        import own_late

        return own_late.power(n)

    with monkeypatch.context() as here:
        here.syspath_prepend(tmp_path)
        data = build(spec(), {"map": late})
    for name in ("own_late", "own_package", "own_package.deep"):
        del sys.modules[name]
    parts = payload(data)
    try:
        functions = Definitions(unpack=pytest.fail).load(parts.functions, parts.modules)
        assert functions["map"](10) == 1024
    finally:
        for name in ("own_late", "own_package", "own_package.deep"):
            sys.modules.pop(name, None)


@pytest.mark.quick
async def test_a_node_accepts_the_python_of_another_node():
    data = build(spec("3.99"), {"map": len})
    assert (await read_spec(data, lambda: ["3.99"])).python == "3.99"
    with pytest.raises(PythonMismatch):
        await read_spec(data, lambda: ["3.98"])


@pytest.mark.quick
@pytest.mark.parametrize("owner", ["", "a" * 7, "a" * 100])
def test_large_buffers_follow_the_payload_and_stay_aligned(owner):
    first, second = (bytes([number]) * (OMITTED_BYTES_MIN + number) for number in (1, 2))
    functions = {"map": [*map(pickle.PickleBuffer, (first, b"small", second))]}
    data = build(spec(), functions | {"params": pickle.PickleBuffer(second)})
    data = replace_spec(data, parse(data), msgspec.structs.replace(parse(data).spec, owner=owner))
    parts = payload(data)
    assert len(parts.functions) + len(parts.params) < 1000
    assert data[len(MAGIC) - 1] == parse(data).spec.wire == Feature.MAPPED_BUFFERS.since
    extents = (*parts.function_buffers, *parts.params_buffers)
    assert [(len(data) - distance) % ALIGNMENT for distance, _ in extents] == [0, 0, 0]
    buffers = find_buffers(memoryview(data), parts.function_buffers)
    assert pickle.loads(parts.functions, buffers=buffers)["map"] == [first, b"small", second]
    assert find_buffers(memoryview(data), parts.params_buffers) == [second]
    with pytest.raises(BadPack, match="truncated"):
        payload(data[:-ALIGNMENT])
