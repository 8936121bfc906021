"""A program's code behaves in a task process as it does in the program, whose files are gone."""

import importlib
import linecache
import shutil
import sys
import textwrap
from importlib.machinery import EXTENSION_SUFFIXES

import cloudpickle
import pytest

from peerdisco import Job, jobpack
from peerdisco.messages import JobSpec
from peerdisco.program import files as program_files
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.worker.loading import CLASSES
from peerdisco.worker.program.definitions import Definitions

pytestmark = pytest.mark.ci

WITH_TASKS = pytest.mark.asyncio(loop_scope="module")
SPEC = JobSpec("job", "ada", (StageSpec("map", Grouping.SPLIT),), (), 1, jobpack.PYTHON)

REGISTERING = """
import collections, copy, copyreg, sys, types
from collections.abc import Sequence
ALL, TOTAL, BOOK = [], 0, types.SimpleNamespace(counts=collections.Counter(), nested={{}})

def note(cls):
    global TOTAL
    TOTAL += 1
    ALL.append({entry})
    BOOK.counts["rules"] += 1
    BOOK.nested.setdefault("names", []).append(cls.__name__)
    if "label" not in vars(cls):
        cls.is_unlabelled = True
    Sequence.register(cls)
    copyreg.pickle(cls, lambda one: (str, ("copied",)))

{hook}
class Spam(Rule):
    label = "spam"

def map(line, params):
    yield line, (isinstance(Spam(), Sequence), copy.copy(Spam()), "is_unlabelled" in vars(Spam))
    yield line, repr((ALL, TOTAL, BOOK, Rule.__subclasses__()))
"""


@pytest.fixture
def tasks(shared_tasks):
    return shared_tasks


@pytest.fixture
def program(tmp_path_factory, monkeypatch):
    """Writes files into a folder that nodes do not know, and imports the first of them."""
    folder, before = tmp_path_factory.mktemp("program"), set(sys.modules)
    monkeypatch.syspath_prepend(folder)

    def write(files):
        for name, text in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(textwrap.dedent(text))
        importlib.invalidate_caches()
        return importlib.import_module(next(iter(files)).removesuffix(".py").replace("/", "."))

    write.folder = folder
    yield write
    for name in set(sys.modules) - before:
        if name.startswith("own_"):
            del sys.modules[name]


@pytest.fixture
def same_in_a_task(tasks, program):
    """Checks that a module's map yields in tasks what it yields here."""

    async def check(module, params=None):
        expected = [value for _, value in module.map("word", params)]
        pack = tasks.pack(module.map, params=params)
        shutil.rmtree(program.folder)
        for _ in range(2):  # the first process of a job has no template
            assert expected == tasks.read(await tasks.complete(pack))

    return check


def packed(function, **more):
    """The payload of a job, and the warnings about it."""
    told = []
    data = jobpack.build(SPEC, {"map": function, **more}, told.append)
    return jobpack.payload(data), told


@WITH_TASKS
async def test_each_task_gets_different_random_numbers_however_random_was_imported(tasks, program):
    pytest.importorskip("numpy")
    source = """
        from functools import partial
        from random import gauss, random
        from secrets import choice
        from numpy.random import normal

        wide = partial(gauss, 0, 9)

        def map(line, params):
            yield from enumerate([random(), wide(), normal(), choice(range(10**15)), params()])
    """
    module = program({"own_job.py": source})
    assert not packed(module.map, params=module.random)[1]
    pack = tasks.pack(module.map, params=module.random)
    drawn = [number for _ in range(3) for number in tasks.read(await tasks.complete(pack))]
    assert len(set(drawn)) == 15


@pytest.mark.quick
def test_inline_tasks_get_different_random_numbers_from_a_function_in_params():
    from random import uniform

    job = Job().run(
        input=["raw://a", "raw://b"],
        map=lambda line, draw: [(draw(0, 1), 1)],
        params=uniform,
        runner="inline",
    )
    assert len(dict(job.result())) == 2


@pytest.mark.parametrize("made", ["random.Random(1)", "np.default_rng()", "np.RandomState()"])
def test_inline_tasks_share_a_global_generator(program, made):
    pytest.importorskip("numpy")
    source = f"""
        import random, numpy.random as np
        dice = {made}
        def map(line, params):
            yield line, dice.random()
    """
    module = program({"own_job.py": source})
    job = Job().run(input=["raw://a", "raw://b"], map=module.map, runner="inline")
    assert len({number for _, number in job.result()}) == 2


PACKAGE = {
    "own_shop/__init__.py": "",
    "own_shop/words.txt": "top",
    "own_shop/.env": "secret",
    "own_shop/text/__init__.py": "",
    "own_shop/text/de/stop.txt": "der",
    "own_shop/data/__init__.py": "",
    "own_shop/data/prices.csv": "1,2",
}


@pytest.mark.parametrize(
    ("module", "value"),
    [
        ("own_shop/text/job.py", "Path(files('own_shop') / 'words.txt').read_text()"),
        ("own_shop/text/job.py", "[one.name for one in (files(__package__) / 'de').iterdir()]"),
        ("own_shop/text/job.py", "pkgutil.get_data('own_shop.data', 'prices.csv')"),
        ("own_shop/text/job.py", "pkgutil.get_data(__name__, 'de/stop.txt')"),
        ("own_shop/text/job.py", "(Path(__file__).parents[1] / 'words.txt').read_text()"),
        ("own_job.py", "files('own_shop.data').joinpath('prices.csv').read_text()"),
    ],
)
@WITH_TASKS
async def test_a_package_has_its_data_files(program, same_in_a_task, module, value):
    source = f"""
        import pkgutil
        from importlib.resources import files
        from pathlib import Path

        def map(line, params):
            yield line, {value}
    """
    await same_in_a_task(program({module: source, **PACKAGE}))


@pytest.mark.quick
def test_only_files_that_may_be_read_and_are_small_are_sent(program, monkeypatch):
    source = "def where(): return __file__\ndef plain(): return 1"
    module = program({"own_shop/job.py": source, **PACKAGE})
    assert not packed(module.plain)[0].packages
    [package] = packed(module.where)[0].packages
    assert "words.txt" in package.files()
    assert ".env" not in package.files()
    monkeypatch.setattr(program_files, "PACKAGE_BYTES_MAX", 10)
    payload, [warning] = packed(module.where)
    assert not payload.packages[0].compressed
    assert "own_shop are not sent" in warning


@WITH_TASKS
async def test_single_dispatch_finds_what_the_program_has_registered(program, same_in_a_task):
    source = """
        from collections.abc import Sized
        from functools import singledispatch, singledispatchmethod

        @singledispatch
        def depth(value): return 0

        @depth.register
        def _(value: Sized): return 1 + max(depth(one) for one in value)

        class Shape:
            @singledispatchmethod
            def name(self, value): return "other"

            @name.register
            def _(self, value: int | float): return "number"

        depth(one for one in ())

        def map(line, params):
            yield line, (depth([[1], 2]), Shape().name(1.5), Shape().name(line))
    """
    await same_in_a_task(program({"own_job.py": source}))


@WITH_TASKS
async def test_a_library_dispatches_to_what_the_program_has_registered(program, same_in_a_task):
    source = """
        from pkgutil import iter_importer_modules

        class Shelf: ...

        iter_importer_modules.register(Shelf, lambda shelf: ["own"])

        def map(line, params):
            yield line, iter_importer_modules(Shelf())
    """
    await same_in_a_task(program({"own_job.py": source}))


@pytest.mark.quick
@WITH_TASKS
async def test_subclasses_are_the_same_and_in_the_same_order(program, same_in_a_task):
    source = """
        class Rule:
            def fallback(self): return Last()

            @classmethod
            def tree(cls): return {one.__name__: one.tree() for one in cls.__subclasses__()}

        class First(Rule): ...
        class Deep(First): ...
        def local():
            class Inner(Rule): ...
            return Inner
        kept = local()
        class Last(Rule): ...

        def map(line, params):
            import gc
            yield line, repr(params.tree()) + repr(Rule.tree())
            gc.collect()
            yield line, repr(Rule.tree())
    """
    module = program({"own_job.py": source})
    await same_in_a_task(module, module.First())


@pytest.mark.quick
@WITH_TASKS
async def test_classes_that_register_themselves_do_so_once(program, same_in_a_task):
    source = """
        HOOKED, MADE = [], []

        class Meta(type):
            def __init__(cls, *more):
                MADE.append(cls.label)

        class Rule(metaclass=Meta):
            label = "rule"
            def __init_subclass__(cls):
                HOOKED.append(cls)

        class Spam(Rule):
            label = "spam"

        def map(line, params):
            yield line, ([one.label for one in HOOKED], [*MADE])
            class Late(Rule):
                label = "late"
            yield line, ([one.label for one in HOOKED], [*MADE])
            HOOKED.pop(), MADE.pop()
    """
    await same_in_a_task(program({"own_job.py": source}))


@pytest.mark.parametrize("entry", ["cls", "cls.__name__", "cls.label"])
@pytest.mark.parametrize(
    "hook",
    [
        "class Rule:\n def __init_subclass__(cls): note(cls)",
        "class Meta(type):\n def __init__(cls, *_): note(cls)\nclass Rule(metaclass=Meta): label=0",
    ],
    ids=["subclass", "metaclass"],
)
@WITH_TASKS
async def test_hooks_register_with_libraries_and_with_the_program_once(
    program, same_in_a_task, hook, entry
):
    await same_in_a_task(program({"own_job.py": REGISTERING.format(hook=hook, entry=entry)}))


@pytest.mark.quick
@WITH_TASKS
async def test_a_metaclass_dunder_new_registers_classes_with_libraries(program, same_in_a_task):
    hook = """class Meta(type):
        def __new__(*more):
            note(cls := type.__new__(*more))
            return cls\nclass Rule(metaclass=Meta): ..."""
    source = REGISTERING.format(hook=hook, entry="cls.__name__")
    await same_in_a_task(program({"own_job.py": source}))


@pytest.mark.quick
def test_a_hook_that_cannot_reach_its_library_is_named_in_a_warning(program):
    source = """
        from collections.abc import Sequence
        class Rule:
            def __init_subclass__(cls, label): Sequence.register(cls)
        class Spam(Rule, label="spam"): ...
        def map(): return Spam
    """
    payload, _ = packed(program({"own_job.py": source}).map)
    CLASSES.clear()
    with pytest.warns(UserWarning, match="metaclass of Spam cannot run again.*'label'"):
        Definitions(unpack=pytest.fail).load(payload.functions, ["own_job"])
    cloudpickle.unregister_pickle_by_value(sys.modules["own_job"])


@pytest.mark.quick
def test_a_subclass_that_cannot_be_sent_is_named_in_a_warning(program):
    source = """
        class Rule: ...
        class Odd(Rule):
            lines = (line for line in ())
        def find(): return Rule.__subclasses__()
    """
    module = program({"own_job.py": source})
    assert "__subclasses__() will lack Odd" in packed(module.find)[1][0]
    assert not packed(module.Rule)[1]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("beside", "extension", "is_sent"),
    [
        (".py", ".py", True),
        (EXTENSION_SUFFIXES[0], ".py", False),
        (".py", EXTENSION_SUFFIXES[0], False),
    ],
)
def test_a_package_installed_in_a_folder_is_sent_unless_it_has_compiled_code(
    program, monkeypatch, tmp_path_factory, beside, extension, is_sent
):
    other = tmp_path_factory.mktemp("other")
    (other / "other-1.0.dist-info").mkdir()
    (other / "other-1.0.dist-info/RECORD").write_text(f"other/core{beside},,\n")
    monkeypatch.syspath_prepend(other)
    monkeypatch.setenv("PYTHONPATH", f"{other}:{program.folder}")
    record = f"own_library/__init__.py,,\nown_library/fast{extension},,\n../../bin/tool,,\n"
    files = {
        "own_job.py": "from own_library import total\ndef map(): return total, 'own text'",
        "own_library/__init__.py": "def total(): return 'library text'",
        "own_library-1.0.dist-info/RECORD": record,
    }
    payload, _ = packed(program(files).map)
    assert b"own text" in payload.functions
    assert is_sent == (b"library text" in payload.functions)


@WITH_TASKS
async def test_tracebacks_show_the_lines_of_modules_and_of_cells(tasks, program, monkeypatch):
    helper = program({"own_helper.py": "\n\ndef share(text):\n    return 1 / text.count('x')\n"})
    cell, name = "def map(line, params):\n    yield line, share(line)  # ü\n", "<cell 3>"
    # As IPython does.
    monkeypatch.setitem(linecache.cache, name, (0, None, cell.splitlines(keepends=True), name))
    notebook = {"__name__": "__main__", "share": helper.share}
    exec(compile(cell, name, "exec"), notebook)
    pack = tasks.pack(notebook["map"])
    (program.folder / "own_helper.py").write_text("another version\n" * 9)
    lines = (await tasks.complete(pack)).outcome.error.traceback.splitlines()
    assert "    yield line, share(line)  # ü" in lines
    assert "    return 1 / text.count('x')" in lines
    assert "  (record: line = 'word')" in lines
