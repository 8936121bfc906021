"""Which changes to a program make its stages run again, and which do not."""

import importlib.util
import linecache
import os
import subprocess
import sys
from itertools import count
from pathlib import Path
from textwrap import dedent
from types import ModuleType

import pytest

from peerdisco import BadJob, Job, jobpack
from peerdisco.client.jobs import recipes
from peerdisco.client.jobs.packing import build_worker_pack
from peerdisco.client.jobs.planning import collect_arguments, plan_job
from peerdisco.program import modules
from peerdisco.spec import job_options
from peerdisco.spec.job_options import DISCO_PACK, Destination, Option

HEAD = """\
import abc, collections, dataclasses, enum, functools, operator, re, typing
from peerdisco import Command, Job, Stage, csv_reader, per_process
from peerdisco.functions import Params, sum_combiner, sum_reduce
def map(line, params): yield line, 1
def reduce(records, params): yield from records
job, options = Job("count"), {}
"""
BOTH, LAST, NONE = [True, True], [False, True], [False, False]


def reuse_of(arguments, name="count@1", owner="ada@home"):
    plan = plan_job({"cache": True, **arguments})
    spec = jobpack.new_spec(name, plan.stages, {"owner": owner, **plan.values})
    spec = recipes.with_recipes(spec, plan)
    jobpack.build(spec, plan.functions)  # as a client does, with its effects on classes
    return spec.reuse


def reuse_in(space, **more):
    """Of the program that has run in this namespace."""
    job, options = space["job"], space["options"]
    has_functions = "pipeline" in options or hasattr(job, "map")
    functions = {} if has_functions else {name: space[name] for name in ("map", "reduce")}
    return reuse_of(collect_arguments(job, {"cache": True, **functions, **options}), **more)


@pytest.fixture(scope="module")
def libraries():
    """The names of the thousands of modules that pytest and other tests have imported."""
    return set(sys.modules) - {module.__name__ for module in modules.find_own_modules()}


@pytest.fixture
def run(tmp_path, monkeypatch, libraries):
    """Runs a program as if in a new process, each time in another folder; returns its `Reuse`.

    A line `--- path` begins another of its files.
    """
    numbers, is_own = count(), modules._is_own

    def is_own_if_new(name, module, folders):
        """Judging the same libraries again would take most of the time of each key."""
        return name not in libraries and is_own(name, module, folders)

    def run_program(text, *, times=1, **more):
        folder = tmp_path / str(next(numbers))
        main, *files = dedent(text).split("\n--- ")
        for path, _, content in (one.partition("\n") for one in files):
            (folder / path).parent.mkdir(parents=True, exist_ok=True)
            (folder / path).write_text(content)
        program = ModuleType("__main__")
        with monkeypatch.context() as patch:
            patch.setattr(sys, "dont_write_bytecode", True)
            patch.setattr(sys, "path", [str(folder), str(folder / "site-packages"), *sys.path])
            patch.setitem(sys.modules, "__main__", program)
            patch.setattr(modules, "_is_own", is_own_if_new)
            importlib.invalidate_caches()
            before = set(sys.modules)
            try:
                code = compile(HEAD + main, str(folder / "main.py"), "exec", dont_inherit=True)
                exec(code, vars(program))
                found = {reuse_in(vars(program), **more) for _ in range(times)}
            finally:
                for name in set(sys.modules) - before:
                    if str(folder) in repr(vars(sys.modules[name]).get("__spec__")):
                        del sys.modules[name]
                linecache.clearcache()
        assert len(found) == 1, "submitting a job has changed its key"
        return found.pop()

    return run_program


def changed(first, second):
    return [a.key != b.key for a, b in zip(first.recipes, second.recipes, strict=False)]


USES = "def map(line, params): yield line, "
PACKAGE = "\n--- shop/__init__.py\n"
LIBRARY = """
--- site-packages/tiny.py
def f(): pass
--- site-packages/tiny-1.dist-info/METADATA
Name: tiny
"""

# Each is run with 1 and with 2 in the place of `$`.
MAP_CHANGES = {
    "constant": USES + "$",
    "operator": "exec('def map(line, params): yield line, len(line) %s 2' % ' +-'[$])",
    "global": "N = $\n" + USES + "N",
    "helper": "def f(): return $\ndef g(): return f()\n" + USES + "g()",
    "recursive helper": "def f(n): return g(n)\ndef g(n): return f(n - $)\n" + USES + "f(1)",
    "inner function": USES + "(lambda: [$ for _ in line])()",
    "global of an inner function": "N = $\n" + USES + "(lambda: [N for _ in line])()",
    "inner class": "def map(line, params):\n class A:\n  n = $\n yield line, A.n",
    "default": "def map(line, params, n=$): yield line, n",
    "keyword default": "def map(line, params, *, n=$): yield line, n",
    "closure": "map = (lambda n: lambda line, params: [(line, n)])($)",
    "attribute of a function": "def f(): pass\nf.n = $\n" + USES + "f.n",
    "docstring": "def f(): 'Say $'\n" + USES + "f.__doc__",
    "shadowed builtin": "if $ == 2: len = str\n" + USES + "len(line)",
    "function of a library": "f = [0, operator.add, operator.sub][$]\n" + USES + "f(1, 1)",
    "order of a dict": "D = dict.fromkeys([$, 3 - $])\n" + USES + "list(D)",
    "member of a set": USES + "line in {'a', 'b', '$'}",
    "pattern": "R = re.compile('a{$}')\n" + USES + "R.findall(line)",
    "method": "class A:\n def f(self): return $\n" + USES + "A().f()",
    "inherited method": "class A:\n def f(self): return $\nclass B(A): pass\n" + USES + "B().f()",
    "property": "class A:\n f = property(lambda self: $)\n" + USES + "A().f",
    "cached property": "class A:\n f = functools.cached_property(lambda _: $)\n" + USES + "A().f",
    "static method": "class A:\n f = staticmethod(lambda: $)\n" + USES + "A.f()",
    "metaclass": "class M(type):\n n = $\nclass A(metaclass=M): pass\n" + USES + "A.n",
    "slots": "class A:\n __slots__ = ('n',)\na = A()\na.n = $\n" + USES + "a.n",
    "subclass of dict": "class A(dict): pass\na = A(n=$)\n" + USES + "a['n']",
    "subclass of set": "class A(set): pass\na = A('ab$')\n" + USES + "line in a",
    "subclass of str": "class A(str): pass\na = A($)\n" + USES + "a",
    "dataclass": """
        @dataclasses.dataclass(frozen=True)
        class A:
            n: int = $
            f: object = lambda: 0
            more: list = dataclasses.field(default_factory=list)
        def map(line, params): yield A(), 1""",
    "named tuple": "class A(typing.NamedTuple):\n n: int = $\n" + USES + "A()",
    "enum": "class A(enum.Flag):\n X = $\n Y = 4\nN = A.X | A.Y\n" + USES + "N",
    "generic": "T = typing.TypeVar('T')\nclass A(typing.Generic[T]):\n n = $\n" + USES + "A",
    "virtual subclass": """
        class A(abc.ABC): pass
        A.register([0, int, str][$]), A.register(bytes), A.register(list)
        def map(line, params): yield line, isinstance(line, A)""",
    "deferred hint": "N = $\nclass A:\n b: typing.Literal[N]\n" + USES + "typing.get_type_hints(A)",
    "edited hint": "def f(x: int): ...\nf.__annotations__['x'] = $\n" + USES + "f.__annotations__",
    "alias": "N = $\ntype A = typing.Literal[N]\n" + USES + "A.__value__",
    "bound": "def f[T: typing.Literal[$]](): ...\n" + USES + "f.__type_params__[0].__bound__",
    "hinted class": "class B:\n n = $\nclass A:\n b: 'B'\n" + USES + "typing.get_type_hints(A)",
    "subclass": "class A: pass\nclass B(A):\n n = $\n" + USES + "A.__subclasses__()[0].n",
    "schema with an address, as pydantic makes it": "class A: pass\nA.__pydantic_core_schema__ = "
    "dict(type='model', ref=f'A:{id(A)}', default=dict(type='int', ref='B:$'))\n" + USES + "A",
    "instance": "class A:\n def __call__(self, line, params): yield line, self.n\nmap = A()"
    "\nmap.n = $",
    "bound method": "class A:\n def f(self, line, params): yield line, self.n\na = A()"
    "\na.n = $\nmap = a.f",
    "partial": "map = functools.partial(lambda line, params, n: [(line, n)], n=$)",
    "decorated": "import contextlib\n@contextlib.contextmanager\ndef f(): yield $\n" + USES + "f()",
    "decorator": "map = functools.wraps(map)(lambda *a, f=map: list(f(*a)) * $)",
    "lru_cache": "@functools.lru_cache\ndef f(): return $\n" + USES + "f()",
    "singledispatch": "f = functools.singledispatch(lambda x: 0)\nf.register(str, lambda x: $)\n"
    + USES
    + "f(line)",
    "attribute of a dispatcher": "f = functools.singledispatch(len)\nf.n = $\n" + USES + "f.n",
    "per_process class": "class A:\n def __call__(self, line, params): yield line, $"
    "\nmap = per_process(A)",
    "per_process argument": "map = per_process(lambda n, f=map: f, $)",
    "sharing": """
        A = []
        B = [0, A, []][$]
        def map(line, params): yield line, A.append(1)
        options = dict(partition=lambda key, count, params: len(B))""",
    "class of the input's records, which only the reduce names": """
        class Row:
            def size(self): return $
        def map(row, params): yield row.size(), 1
        def reduce(records, params): yield Row(), 1""",
    "computed global": """
        def f(): return $
        def reduce(records, params): yield f(), 1
        def map(line, params): yield line, globals()[line]()""",
    "module": "import helpers\n" + USES + "helpers.f()\n--- helpers.py\nN = $\ndef f(): return N",
    "from module": "from helpers import f\n" + USES + "f()\n--- helpers.py\ndef f(): return $",
    "computed attribute": "import helpers\n"
    + USES
    + "getattr(helpers, line)\n--- helpers.py\nN = $",
    "module's __getattr__": "import helpers\n"
    + USES
    + "helpers.n\n--- helpers.py\ndef __getattr__(name):\n if name == 'n': return $"
    "\n raise AttributeError",
    "submodule": "import shop.tax\n" + USES + "shop.tax.N" + PACKAGE + "\n--- shop/tax.py\nN = $",
    "inner import": "def map(line, params):\n import helpers\n yield 1, helpers.N"
    "\n--- helpers.py\nN = $",
    "import of an inner import": "def map(line, params):\n import helpers\n yield 1, helpers.f()"
    "\n--- helpers.py\nfrom tools import f\n--- tools.py\ndef f(): return $",
    "package of an inner import": "def map(line, params):\n import shop.tax\n yield 1, shop.N"
    + PACKAGE
    + "N = $\n--- shop/tax.py\n",
    "inner import of a cache": "def map(line, params):\n from helpers import f\n yield 1, f()"
    "\n--- helpers.py\nimport functools\nf = functools.cache(lambda: $)",
    "inner relative import": "from shop import map"
    + PACKAGE
    + "def map(line, params):\n from . import tax\n yield 1, tax.N\n--- shop/tax.py\nN = $",
    "required module": "options = dict(required_modules=['helpers'])\n--- helpers.py\nN = $",
    "data file": "import pkgutil\n"
    + USES
    + "pkgutil.get_data('shop', 'n.txt')"
    + PACKAGE
    + "\n--- shop/n.txt\n$",
    "module that is imported by its name": "import importlib, pkgutil\nfrom shop.tax import f\n"
    + USES
    + "(f(), pkgutil.get_data('shop', line), importlib.import_module('shop.tax').g())"
    + PACKAGE
    + "\n--- shop/tax.py\ndef f(): pass\ndef g(): return $",
    "library": "import tiny\n" + USES + "tiny.f()" + LIBRARY + "Version: $",
    "inner library": "def map(line, params):\n import tiny\n yield 1, 1" + LIBRARY + "Version: $",
    "library by its name": USES + "__import__('tiny').f()" + LIBRARY + "Version: $",
    "library in params": "import tiny\noptions = dict(params=tiny.f)" + LIBRARY + "Version: $",
    "library from a folder": "import tiny\n"
    + USES
    + "tiny.f()"
    + LIBRARY
    + "Version: 1\n--- site-packages/tiny-1.dist-info/direct_url.json\n{}"
    + "\n--- site-packages/tiny-1.dist-info/RECORD\ntiny.py,sha256=$,1",
    "params": "options = dict(params=Params(n=$))",
    "function in params": "options = dict(params=[lambda: $])",
    "required file": "options = dict(required_files={'n': b'$'})",
    "reader's option": "options = dict(map_reader=functools.partial(csv_reader, skip=$))",
    "encoding": "options = dict(encoding='latin$')",
    "partitions": "options = dict(partitions=1 + $)",
    "combiner": "options = dict(combiner=[0, None, sum_combiner][$])",
    "total order": "options = dict(sort=[0, True, 'total'][$])",
    "command": "map = Command('head -$')",
    "command as reduce": "reduce = [0, reduce, Command('cat')][$]",
    "no reduce": "reduce = [0, reduce, None][$]",
    "named input": "options = dict(inputs=dict(a='a', b='b'), map=dict(a=map, b=lambda l, p: [$]))",
    "job's attribute": """
        class Count(Job):
            def map(self, line, params): yield line, self.n
            reduce = staticmethod(reduce)
        job = Count()
        job.n = $""",
    "job's reduce, if its map calls it": """
        class Count(Job):
            def map(self, line, params): yield from self.reduce([line], params)
            def reduce(self, records, params): yield 1, $
        job = Count()""",
    "job's input, if its map reads it": """
        class Count(Job):
            def map(self, line, params): yield line, getattr(self, line)
            reduce = staticmethod(reduce)
        job = Count()
        job.input = ["$"]""",
}
PIPELINE = """
def first(interface, state, label, records): pass
def last(interface, state, label, records): pass
options = dict(pipeline=[("split", Stage("a", process=first)), (%s)])
"""
REDUCE_CHANGES = {
    "reduce": "def reduce(records, params): yield 1, $",
    "its arity": "reduce = [0, reduce, lambda records, out, params: None][$]",
    "its helper in the same module": "import helpers\n"
    "def reduce(records, params): yield 1, helpers.g()\n"
    + USES
    + "helpers.f()\n--- helpers.py\ndef f(): return 0\ndef g(): return $",
    "its library": "import tiny\nreduce = lambda records, params: tiny.f()"
    + LIBRARY
    + "Version: $",
    "sort": "options = dict(sort=$ == 1)",
    "reduce_init": "options = dict(reduce_init=lambda records, params: $)",
    "output": "options = dict(output='tag://out', output_format=[0, 'csv', 'text'][$])",
    "temporary": "options = dict(temporary=$ == 1)",
    "method of the job": """
        class Count(Job):
            def map(self, line, params): yield line, 1
            def reduce(self, records, params): yield 1, $
        job = Count()""",
    "later stage": PIPELINE % "'group_all', Stage('b', process=last, init=lambda i, p: $)",
    "its switches": PIPELINE % "'group_all', Stage('b', process=last, combine=$ == 1)",
    "its grouping": PIPELINE % "[0, 'group_all', 'group_label'][$], Stage('b', process=last)",
}
NO_CHANGES = {
    "unused global": "N = $",
    "unused variable of a module": "import helpers\n"
    + USES
    + "helpers.N\n--- helpers.py\nN, M = 0, $",
    "unused library": "import tiny" + LIBRARY + "Version: $",
    "failures and resources": "options = dict(retries=$, priority=$, cpus=$, timeout=$)",
    "inputs": "options = dict(input=['$'], cache_for=$, save=$ == 1)",
    "job's inputs and last run": """
        class Count(Job):
            input = ["$"]
            def map(self, line, params): yield line, 1
            reduce = staticmethod(reduce)
        job = Count("count@$")
        if $ == 2: job._run_arguments, job._has_shown_messages = {}, True""",
}


def both(run, text):
    return [run(text.replace("$", number)) for number in "12"]


def moved_down(text):
    """With a comment before it and in each of its modules."""
    comment = "# a comment\n" * 300
    return comment + dedent(text).replace(".py\n", ".py\n" + comment)


@pytest.mark.quick(
    "closure",
    "virtual subclass",
    "subclass",
    "singledispatch",
    "computed attribute",
    "data file",
    "named input",
)
@pytest.mark.ci(
    "subclass of set",
    "generic",
    "hinted class",
    "computed global",
    "inner import",
    "inner import of a cache",
    "required module",
    "module that is imported by its name",
    "inner library",
    "library from a folder",
    "command as reduce",
)
@pytest.mark.parametrize("name", MAP_CHANGES)
def test_changed_map_code_changes_the_cache_key_but_moved_code_does_not(run, name):
    first, second = both(run, MAP_CHANGES[name])
    assert all(changed(first, second))
    assert first == run(moved_down(MAP_CHANGES[name].replace("$", "1")), times=2)


@pytest.mark.quick("output", "method of the job")
@pytest.mark.parametrize("name", REDUCE_CHANGES)
def test_a_change_to_a_later_stage_keeps_the_first(run, name):
    assert LAST == changed(*both(run, REDUCE_CHANGES[name]))


@pytest.mark.parametrize("name", NO_CHANGES)
def test_changes_invisible_to_tasks_keep_the_cache_key(run, name):
    assert NONE == changed(*both(run, NO_CHANGES[name]))


def test_fingerprint_parts_identify_what_changed(run):
    for case, parts in {
        "helper": ["map", "the code of f"],
        "global": ["map", "the global N"],
        "submodule": ["map", "the global shop.tax.N"],
        "params": ["params"],
        "library": ["the library tiny"],
    }.items():
        first, second = (set(one.recipes[0].parts) for one in both(run, MAP_CHANGES[case]))
        assert parts == sorted(name for name, _ in first - second)


@pytest.mark.ci
@pytest.mark.parametrize("cache", [True, "v1"])
@pytest.mark.parametrize(
    "path",
    ["pathlib.Path(__file__).parent / 'n.txt'", "{'n': [os.path.dirname(__file__) + '/n.txt']}"],
)
def test_the_data_of_a_package_counts_if_a_value_has_a_path_into_it(tmp_path, run, path, cache):
    (package := tmp_path / "own" / "shop").mkdir(parents=True)
    (package / "__init__.py").write_text(f"import os, pathlib\nFILE = {path}")
    program = f"import sys\nsys.path.append({str(package.parent)!r})\nimport shop\n"
    program += f"options['cache'] = {cache!r}\n{USES}shop.FILE"

    def with_file(name, text):
        (package / name).write_text(text)
        try:
            return run(program)
        finally:
            del sys.modules["shop"]

    first = with_file("n.txt", "1")
    assert NONE == changed(first, with_file("unused.py", "N = 1"))
    assert BOTH == changed(first, with_file("n.txt", "2"))


@pytest.mark.ci
def test_models_of_pydantic_count_without_their_addresses(run):
    pytest.importorskip("pydantic")
    program = """
        import pydantic
        class Item(pydantic.BaseModel):
            price: int = $
            check = pydantic.field_validator("price")(lambda price: price)
        class Order(pydantic.BaseModel):
            first: Item
            more: list["Order"] | Item
        ORDERS = pydantic.TypeAdapter(list[Order])
        def map(line, params): yield ORDERS.validate_json(line), 1"""
    first, second = both(run, program)
    assert BOTH == changed(first, second)
    assert first == both(run, program)[0]


@pytest.mark.quick
@pytest.mark.parametrize("cache", [True, "v1"])
def test_the_cache_key_depends_on_the_client_build(monkeypatch, cache):
    first = reuse_of({"map": divmod, "cache": cache})
    monkeypatch.setattr(recipes, "own_build", lambda: "another")
    assert first.recipes[0].key != reuse_of({"map": divmod, "cache": cache}).recipes[0].key


def test_a_cache_version_string_replaces_only_the_code_in_the_key(run):
    def with_word(case):
        main, dashes, files = dedent(MAP_CHANGES[case]).partition("\n--- ")
        return changed(*both(run, f"{main}\noptions['cache'] = 'v3'{dashes}{files}"))

    for case in ("constant", "global", "helper", "method", "module", "inner import", "lru_cache"):
        assert NONE == with_word(case), case
    for case in ("params", "required file", "reader's option", "partitions", "data file"):
        assert BOTH == with_word(case), case
    for case in ("partial", "closure", "instance", "per_process argument", "command", "library"):
        assert BOTH == with_word(case), case
    for case in ("function in params", "job's input, if its map reads it"):
        assert BOTH == with_word(case), case


def test_the_same_cache_version_string_gives_different_keys_to_different_jobs(run):
    program = "options['cache'] = 'v3'"
    assert run(program) == run(program, name="count@2")
    for other in (
        run(program, name="sum@1"),
        run(program, owner="ben@home"),
        run(program.replace("v3", "v4")),
        run(f"def other(line, params): pass\nmap = other\n{program}"),
        run(""),
    ):
        assert BOTH == changed(run(program), other)


@pytest.mark.ci
def test_a_new_option_is_part_of_the_cache_key_by_default(monkeypatch):
    new = Option("flavour", "", Destination.CLIENT)
    monkeypatch.setattr(job_options, "_TABLE", (*job_options._TABLE, new))
    assert [True] == changed(*(reuse_of({"map": max, "flavour": one}) for one in "ab"))


@pytest.mark.quick
def test_the_cache_key_of_a_foreign_worker_depends_on_its_files(tmp_path):
    def reuse(folder, program, data, cache=True, **environment):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "worker").write_text(program)
        (tmp_path / folder / "data").write_text(data)
        files = [tmp_path / folder / "data"]
        pack = build_worker_pack(tmp_path / folder / "worker", {"map": "split"}, files, environment)
        return reuse_of({DISCO_PACK: pack, "cache": cache})

    first = reuse("a", "1", "1")
    assert first == reuse("moved", "1", "1")
    assert first not in (reuse("b", "2", "1"), reuse("c", "1", "2"), reuse("d", "1", "1", N="1"))
    assert reuse("e", "1", "1", "v1") == reuse("f", "2", "1", "v1") != reuse("g", "1", "2", "v1")


@pytest.mark.quick
@pytest.mark.parametrize(
    ("program", "words"),
    [
        (
            "ROWS = [(x for x in ())]\ndef f(): return ROWS\n" + USES + "f()",
            "the job's map: the global 'ROWS' of f holds a generator",
        ),
        (
            "def reduce(records, params, rows=(x for x in ())): pass",
            "the job's reduce: the default of 'rows' of reduce holds a generator",
        ),
        ("options = dict(params=Params(x=(x for x in ())))", "the job's params: it holds a gen"),
        (
            "def map(line, params):\n import model\n--- model.py\nimport only_on_nodes",
            "imports your module model, whose import fails",
        ),
        (
            "A, B = (type('Row', (), {'n': [n]}) for n in 'ab')\n" + USES + "(A, B)",
            "two classes named Row",
        ),
        ("options = dict(cache='false')", "would be taken as a version"),
        ("options = dict(cache='0')", "would be taken as a version"),
        ("options = dict(cache='1')", "would be taken as a version"),
        ("options = dict(cache=1)", "cache must be True, False or a word"),
        ("options = dict(cache=3)", "cache must be True, False or a word"),
        ("options = dict(cache_for=0)", "cache_for must be above 0"),
    ],
)
def test_a_value_that_cannot_be_fingerprinted_is_named_in_the_error(run, program, words):
    with pytest.raises(BadJob, match=words):
        run(program)


def test_rerun_notebook_cells_give_the_same_cache_key(monkeypatch):
    cells = [HEAD, "class A:\n n = {'a', 'b'}", "def f(): return A()", USES + "f()"]

    def notebook(kernel, order):
        monkeypatch.setitem(sys.modules, "__main__", main := ModuleType("__main__"))
        for number, at in enumerate(order):
            exec(compile(cells[at], f"/tmp/ipykernel_{kernel}/{number}.py", "exec"), vars(main))
        return reuse_in(vars(main))

    assert notebook(1, [0, 1, 2, 3]) == notebook(2, [0, 3, 2, 1, 1, 3])


EVERYTHING = """
import test_recipes
found = []
for name, text in test_recipes.MAP_CHANGES.items():
    if "--- " not in text:
        exec(test_recipes.HEAD + test_recipes.dedent(text).replace("$", "1"))
        found.append((name, test_recipes.reuse_in(globals()).recipes[-1].key))
print(*found, sep="\\n")
"""


IN_IPYTHON = """
import os, IPython, test_recipes
shell = IPython.InteractiveShell.instance()
cells = [test_recipes.HEAD, *["x = 1"] * int(os.environ["PYTHONHASHSEED"])]
for cell in (*cells, test_recipes.dedent(test_recipes.MAP_CHANGES["dataclass"]).replace("$", "1")):
    shell.run_cell(cell, store_history=True).raise_error()
print(test_recipes.reuse_in(shell.user_ns))
"""


@pytest.mark.parametrize("program", [EVERYTHING, IN_IPYTHON], ids=["python", "ipython"])
def test_cache_keys_do_not_depend_on_the_hash_seed(tmp_path, monkeypatch, program):
    if program is IN_IPYTHON and importlib.util.find_spec("IPython") is None:
        pytest.skip("needs IPython")
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))

    def keys(seed):
        path = os.pathsep.join([str(Path(__file__).parent), *sys.path])
        environment = {**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": path}
        command = [sys.executable, "-c", program]
        return subprocess.check_output(
            command, env=environment, cwd=tmp_path, text=True
        ).splitlines()

    assert keys("1") == keys("2")


@pytest.mark.quick
def test_an_inline_job_computes_each_time(tmp_path):
    def touch(line, params):
        with (tmp_path / "calls").open("a") as file:
            yield line, file.write("x")

    for _ in range(2):
        Job().run(input=["raw://a"], map=touch, cache=True, runner="inline").wait()
    assert "xx" == (tmp_path / "calls").read_text()
