"""Checks which modules may import each other, and which modules may use I/O and the clock.

The tests walk the syntax trees of all product code. A module is checked for purity if its docstring
contains the word "pure".
"""

import ast
import gc
import graphlib
import re
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache, cached_property
from pathlib import PurePosixPath

import pytest

from tests.repository import PACKAGES, ROOT

pytestmark = pytest.mark.ci


COMMON = "peerdisco_common"
LEAVES = ("peerdisco_gossip", "peerdisco_election", "peerdisco_dht", "peerdisco_webui")

MAY_IMPORT = {
    COMMON: (COMMON,),
    **{leaf: (leaf, COMMON) for leaf in LEAVES},
    "peerdisco": ("peerdisco", COMMON, *LEAVES),
    "peerdisco_sim": tuple(PACKAGES),
}

CALLS_ITSELF_PURE = re.compile(r"\bpure\b", re.IGNORECASE)
MUST_BE_PURE = ("**/core.py", "**/effects.py", "**/errors.py", "**/messages.py")
NAMED_BY_DISCO = ("peerdisco/disco/*.py",)
IMPURE_IMPORTS = (
    "asyncio",
    "aiohttp",
    "aioudp",
    "concurrent",
    "datetime",
    "logging",
    "os",
    "pathlib",
    "shutil",
    "signal",
    "socket",
    "ssl",
    "sqlite3",
    "subprocess",
    "tempfile",
    "threading",
    "time",
)

OUTSIDE_THE_SIMULATOR = (
    "peerdisco/__init__.py",
    "peerdisco/__main__.py",
    "peerdisco/node/startup/capacity.py",
    "peerdisco/node/startup/client_file.py",
    "peerdisco/node/startup/daemon.py",
    "peerdisco/node/startup/embedded*.py",
    "peerdisco/node/startup/invitation.py",
    "peerdisco/node/startup/leftovers.py",
    "peerdisco/node/startup/local_*.py",
    "peerdisco/node/startup/moving.py",
    "peerdisco/node/startup/startup.py",
    "peerdisco/cli/**/*.py",
    "peerdisco/client/**/*.py",
    "peerdisco/dataset/**/*.py",
    "peerdisco/demo/**/*.py",
    "peerdisco/deploy/*.py",
    "peerdisco/disco/**/*.py",
    "peerdisco/exporter/*.py",
    "peerdisco/host/**/*.py",
    "peerdisco/joblib.py",
    "peerdisco/native/build.py",
    "peerdisco/security/socket_owner.py",
    "peerdisco/worker/__main__.py",
    "peerdisco/worker/local.py",
    "peerdisco/worker/process/*.py",
    "peerdisco/worker/foreign/*.py",
)
"""What talks to the real machine or lives in other processes than the node: what people call, the
daemon before and around `run_node`, the host, the worker's own processes. Nothing that runs in the
simulator may import any of it, so it may do what it must."""

DECODING = (
    "peerdisco/util.py",
    "peerdisco/dataflow/**/*.py",
    "peerdisco/functions/*.py",
    "peerdisco/worker/**/*.py",
)
"""What reads users' records runs in clients and workers. A daemon may at most convert texts."""

BANNED = {
    "time.time": "take Machine.wall_time",
    "time.time_ns": "take Machine.wall_time",
    "time.monotonic": "use the running loop's time()",
    "time.monotonic_ns": "use the running loop's time()",
    "time.perf_counter": "use the running loop's time()",
    "time.sleep": "await asyncio.sleep",
    "datetime.datetime.now": "take Machine.wall_time",
    "datetime.datetime.utcnow": "take Machine.wall_time",
    "datetime.datetime.today": "take Machine.wall_time",
    "datetime.date.today": "take Machine.wall_time",
    "os.urandom": "take Machine.entropy",
    "uuid.uuid1": "take Machine.entropy",
    "uuid.uuid4": "take Machine.entropy",
    "secrets": "take Machine.entropy",
    "open": "go through Disk or Files",
    "io.open": "go through Disk or Files",
    "os.open": "go through Disk or Files",
    "tempfile": "go through Disk or Files",
    "shutil": "go through Disk or Files",
    "threading": "nothing starts a thread",
    "multiprocessing": "go through Processes",
    "concurrent.futures": "nothing starts a thread",
    "subprocess": "go through Processes",
    "asyncio.create_subprocess_exec": "go through Processes",
    "asyncio.create_subprocess_shell": "go through Processes",
    "asyncio.to_thread": "nothing starts a thread",
    "sqlite3": "go through Store",
    "asyncio.create_task": "use a TaskGroup: every task has a parent",
    "asyncio.ensure_future": "use a TaskGroup: every task has a parent",
    "asyncio.as_completed": "it completes in the order of a set",
    "asyncio.get_event_loop": "use asyncio.get_running_loop",
    "asyncio.Runner": "a node does not start loops",
    "asyncio.run": "a node does not start loops",
    "signal.signal": "the daemon handles signals",
}
RANDOM_CLASSES = ("random.Random",)

REFER_BACK = (
    "**/__init__.py",
    "election/peerdisco_election/*.py",
    "simulations/**/*.py",
)
"""Only here may imports for annotations close a cycle: packages that export names lazily, Raft's
roles with their core, and the parts of the simulated world, which all hold their owners."""

BACK_IMPORTS = (
    ("peerdisco.client.cluster", "peerdisco.client.scheduled_programs"),
    ("peerdisco.disco.job", "peerdisco.disco.core"),
)
"""The only imports that close a cycle at run time. Released interfaces are circular in both places:
`Cluster.schedules.add` packs a job, which has a `Cluster`, and a Disco job has its `Disco`."""

CLIENT_LAYERS = """
decompression errors leaks names simulating steps table_ids target waiting warnings
backup.reports tagging.tagnames tracebacks

embedded file_cache local_jobs request_parts reused_answers transport

async_ddfs cluster ddfs filesystem indexes opening parallel resolve results schedules secrets
storage storage_upkeep tag_requests tagging tokens webhook

call_limits items job jobs local_files option_types packages remembered remembered_keys
submitting

backup runs scheduled_programs
"""
"""The modules and folders of the client, from the bottom. A paragraph is a layer."""

FUNCTION_LINES_MAX = 70

STATEMENT_BUDGETS = {
    "peerdisco/node": 27_650,
    "peerdisco/dataset": 23_050,
    "simulations": 14_750,
    "peerdisco/client": 14_450,
    "dht_storage": 9_500,
    "peerdisco/worker": 8_800,
    "peerdisco/dataflow": 7_250,
    "peerdisco/host": 3_600,
    "peerdisco/cli": 2_900,
    "peerdisco/spec": 2_800,
    "peerdisco/program": 2_650,
    "election": 2_650,
    "common": 2_500,
    "webui": 2_200,
    "gossip": 1_900,
    "peerdisco/disco": 1_750,
    "peerdisco/deploy": 1_650,
    "peerdisco/items": 1_200,
    "peerdisco": 1_100,
    "peerdisco/functions": 800,
    "peerdisco/exporter": 550,
    "peerdisco/stores": 450,
    "peerdisco/foreign": 400,
    "peerdisco/security": 300,
    "peerdisco/demo": 250,
    "peerdisco/native": 100,
}
"""The most statements of each package, without imports and docstrings. Growth is a decision."""
UNUSED_STATEMENTS_MAX = 200
"""A package that has shrunk by more than this must lower its budget."""

SET_MAKERS = ("set", "frozenset")
SET_ANNOTATIONS = ("set", "frozenset", "Set", "AbstractSet", "MutableSet")
ORDER_SENSITIVE = ("list", "tuple", "iter", "enumerate", "dict.fromkeys", "zip", "map", "next")
EMPTY_CONTAINERS = ("list", "dict", "set", "deque", "defaultdict", "OrderedDict", "Counter")

Offences = Iterator[tuple[int, str]]


@dataclass(frozen=True)
class Module:
    """One source file."""

    package: str
    path: PurePosixPath

    @property
    def name(self):
        inner = self.path.relative_to(PACKAGES[self.package]).with_suffix("").parts
        return ".".join((self.package, *inner)).removesuffix(".__init__")

    @cached_property
    def text(self):
        return (ROOT / self.path).read_text()

    @cached_property
    def tree(self):
        return ast.parse(self.text, str(self.path))

    @cached_property
    def _nodes(self):
        return list(ast.walk(self.tree))

    def find(self, *kinds):
        """The nodes of these types."""
        return [node for node in self._nodes if type(node) in kinds]

    @cached_property
    def imports(self):
        """What each imported name stands for, dotted."""
        names: dict[str, str] = {}
        for node in self.find(ast.Import, ast.ImportFrom):
            if isinstance(node, ast.Import):
                for alias in node.names:
                    first = alias.name.split(".")[0]
                    names[alias.asname or first] = alias.name if alias.asname else first
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                for alias in node.names:
                    names[alias.asname or alias.name] = f"{node.module}.{alias.name}"
        return names

    def matches(self, globs):
        return any(_matches(self.path, glob) for glob in globs)

    def dotted(self, node):
        """The full name of a name or an attribute, "" when it is something else."""
        if isinstance(node, ast.Name):
            return self.imports.get(node.id, node.id)
        if isinstance(node, ast.Attribute):
            base = self.dotted(node.value)
            return f"{base}.{node.attr}" if base else ""
        return ""


@cache
def _matches(path, glob):
    if "**/" in glob:
        head, tail = glob.split("**/", 1)
        return str(path).startswith(head) and path.match(tail)
    return path.match(glob) and len(path.parts) == len(PurePosixPath(glob).parts)


def _modules():
    return [
        Module(package, PurePosixPath(file.relative_to(ROOT)))
        for package, folder in PACKAGES.items()
        for file in sorted((ROOT / folder).rglob("*.py"))
    ]


def _in_simulator(module):
    if module.package == "peerdisco_sim":
        return "scenarios" in module.path.parts
    return not module.matches(OUTSIDE_THE_SIMULATOR)


def _imported(module):
    for node in module.find(ast.Import, ast.ImportFrom):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield node.lineno, alias.name
        elif isinstance(node, ast.ImportFrom):
            yield node.lineno, "." if node.level else node.module or ""


def wrong_imports(module):
    """Leaves know themselves and what is common, peerdisco the leaves, nobody the simulator."""
    for line, name in _imported(module):
        top = name.split(".")[0]
        if name == ".":
            yield line, "relative import: say where it comes from"
        elif top in PACKAGES and top not in MAY_IMPORT[module.package]:
            yield line, f"{module.package} may not import {top}"


def reaching_outside(module):
    """What runs in the simulator does not import what never does."""
    if not _in_simulator(module):
        return
    for node in module.find(ast.Import, ast.ImportFrom):
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module:
            names = [node.module, *(f"{node.module}.{alias.name}" for alias in node.names)]
        else:
            continue
        for name in names:
            if name != "peerdisco" and _is_outside(name):
                yield node.lineno, f"{name} never runs in the simulator"


@cache
def _is_outside(name):
    path = name.replace(".", "/")
    files = PurePosixPath(f"{path}.py"), PurePosixPath(f"{path}/__init__.py")
    return any(_matches(file, glob) for file in files for glob in OUTSIDE_THE_SIMULATOR)


def records_decoded_in_the_daemon(module):
    """Records are pickles: a small one can take all of a node's memory, or seconds of its loop."""
    if not _in_simulator(module) or module.package != "peerdisco" or module.matches(DECODING):
        return
    for line, name in _imported(module):
        is_harmless = name.startswith(("peerdisco.dataflow.texts", "peerdisco.dataflow.errors"))
        if name.startswith("peerdisco.dataflow") and not is_harmless:
            yield line, f"{name} is for workers and clients"


def impurities(module):
    """A pure module has no clock, no loop, no socket, no log; `random` only as a type."""
    if not CALLS_ITSELF_PURE.search(ast.get_docstring(module.tree) or ""):
        if module.matches(MUST_BE_PURE) and not module.matches(NAMED_BY_DISCO):
            yield 1, "a module of this name must be pure, and its docstring must say so"
        return
    for line, name in _imported(module):
        if name.split(".")[0] in IMPURE_IMPORTS:
            yield line, f"a pure module may not import {name}"
    for node in module.find(ast.AsyncFunctionDef, ast.Await):
        yield node.lineno, "a pure module does not await"


def banned_names(module):
    """What runs in the simulator reaches the machine through its seams only."""
    if not _in_simulator(module):
        return
    for line, name in _imported(module):
        if name in BANNED:
            yield line, f"{name}: {BANNED[name]}"
    for node in module.find(ast.Attribute, ast.Name, ast.Call):
        if not isinstance(node, ast.Call):
            name = module.dotted(node)
            if name in BANNED and "." in name:
                yield node.lineno, f"{name}: {BANNED[name]}"
            elif name.startswith("random.") and not name.startswith(RANDOM_CLASSES):
                yield node.lineno, f"{name}: take a named random stream"
        else:
            name = module.dotted(node.func)
            if name == "open" or (name in RANDOM_CLASSES and not node.args):
                yield node.lineno, f"{name}(): {BANNED.get(name, 'give it a seed')}"


def shared_state(module):
    """All simulated nodes share a module, so it holds nothing that changes."""
    if not _in_simulator(module):
        return
    for node in module.find(ast.Global):
        yield node.lineno, f"global {', '.join(node.names)}"
    for node in module.tree.body:
        value = node.value if isinstance(node, ast.Assign | ast.AnnAssign) else None
        empty = (isinstance(value, ast.List | ast.Set) and not value.elts) or (
            isinstance(value, ast.Dict) and not value.keys
        )
        if isinstance(value, ast.Call):
            empty = module.dotted(value.func).rsplit(".", 1)[-1] in EMPTY_CONTAINERS
        if empty and value is not None:
            yield value.lineno, "an empty container at module level is there to be changed"


class _Sets(ast.NodeVisitor):
    """Finds places whose order is that of a set, as far as names and annotations tell."""

    def __init__(self, module):
        self.found: list[tuple[int, str]] = []
        self._module = module
        self._attributes = _set_attributes(module)
        self._names: list[dict[str, bool]] = [{}]

    def _is_set(self, node):
        match node:
            case ast.Set() | ast.SetComp():
                return True
            case ast.Call(func=ast.Name(id=name)) if name in SET_MAKERS:
                return True
            case ast.BinOp(op=ast.BitOr() | ast.BitAnd() | ast.Sub() | ast.BitXor()):
                return self._is_set(node.left) or self._is_set(node.right)
            case ast.Name(id=name):
                return any(scope.get(name, False) for scope in self._names[-1:])
            case ast.Attribute(value=ast.Name(id="self"), attr=name):
                return name in self._attributes
        return False

    def _check(self, node, what):
        if self._is_set(node):
            self.found.append((node.lineno, f"{what} a set: sort it, or keep a dict"))

    def visit_For(self, node):
        self._check(node.iter, "iterates")
        self.generic_visit(node)

    def visit_comprehension(self, node):
        self._check(node.iter, "iterates")
        self.generic_visit(node)

    def visit_SetComp(self, node):
        """A set made from a set has no order to lose."""
        for generator in node.generators:
            self.generic_visit(generator)
        self.visit(node.elt)

    def visit_Starred(self, node):
        self._check(node.value, "unpacks")
        self.generic_visit(node)

    def visit_Call(self, node):
        name = self._module.dotted(node.func)
        if name in ORDER_SENSITIVE or (isinstance(node.func, ast.Attribute) and _joins(node)):
            for argument in node.args:
                self._check(argument, f"{name or 'join'}() of")
        if isinstance(node.func, ast.Attribute) and node.func.attr == "pop" and not node.args:
            self._check(node.func.value, "pops from")
        sorting = name in ("sorted", "sum", "min", "max", "any", "all", "len", *SET_MAKERS)
        if sorting and len(node.args) == 1 and isinstance(node.args[0], ast.GeneratorExp):
            # The result does not depend on the order of the generator.
            inner = node.args[0]
            for generator in inner.generators:
                self.generic_visit(generator)
            self.visit(inner.elt)
            return
        self.generic_visit(node)

    def visit_Assign(self, node):
        self.generic_visit(node)
        scope = self._names[-1]
        for target in node.targets:
            if isinstance(target, ast.Name):
                scope[target.id] = self._is_set(node.value)
            elif isinstance(target, ast.Tuple) and self._is_wait(node.value):
                scope.update({t.id: True for t in target.elts if isinstance(t, ast.Name)})

    def visit_AnnAssign(self, node):
        self.generic_visit(node)
        if isinstance(node.target, ast.Name):
            self._names[-1][node.target.id] = _says_set(node.annotation)

    def _is_wait(self, node):
        call = node.value if isinstance(node, ast.Await) else node
        return isinstance(call, ast.Call) and self._module.dotted(call.func) == "asyncio.wait"

    def _function(self, node):
        arguments = [*node.args.posonlyargs, *node.args.args, *node.args.kwonlyargs]
        self._names.append(
            {a.arg: True for a in arguments if a.annotation and _says_set(a.annotation)}
        )
        self.generic_visit(node)
        self._names.pop()

    def visit_FunctionDef(self, node):
        self._function(node)

    def visit_AsyncFunctionDef(self, node):
        self._function(node)


def _joins(node):
    return isinstance(node.func, ast.Attribute) and node.func.attr == "join"


def _says_set(annotation):
    base = annotation.value if isinstance(annotation, ast.Subscript) else annotation
    return isinstance(base, ast.Name) and base.id in SET_ANNOTATIONS


def _set_attributes(module):
    """Attributes of self that are annotated as, or begin as, sets, and fields likewise."""
    names = []
    for node in module.find(ast.AnnAssign, ast.Assign, ast.ClassDef):
        match node:
            case ast.AnnAssign(target=ast.Attribute(value=ast.Name(id="self"), attr=name)) if (
                _says_set(node.annotation)
            ):
                names.append(name)
            case ast.Assign(
                targets=[ast.Attribute(value=ast.Name(id="self"), attr=name)],
                value=ast.Call(func=ast.Name(id=maker)),
            ) if maker in SET_MAKERS:
                names.append(name)
            case ast.ClassDef(body=body):
                names += [
                    field.target.id
                    for field in body
                    if isinstance(field, ast.AnnAssign)
                    and isinstance(field.target, ast.Name)
                    and _says_set(field.annotation)
                ]
    return names


def orders_of_sets(module):
    """A set's order differs from process to process, and nodes must replay."""
    if _in_simulator(module):
        visitor = _Sets(module)
        visitor.visit(module.tree)
        yield from visitor.found


def missing_docstrings(module):
    """Every module says what it is."""
    if not ast.get_docstring(module.tree):
        yield 1, "no module docstring"


def sizes(module):
    """Functions can be read at once. Files have no limit: they are divided by subject."""
    for node in module.find(ast.FunctionDef, ast.AsyncFunctionDef):
        length = (node.end_lineno or node.lineno) - node.lineno + 1
        documentation = node.body[0] if ast.get_docstring(node) else None
        if documentation is not None:
            length -= (documentation.end_lineno or 0) - documentation.lineno + 1
        if length > FUNCTION_LINES_MAX:
            yield node.lineno, f"{node.name}: {length} lines; at most {FUNCTION_LINES_MAX}"


RULES: tuple[Callable[[Module], Offences], ...] = (
    wrong_imports,
    impurities,
    reaching_outside,
    records_decoded_in_the_daemon,
    banned_names,
    shared_state,
    orders_of_sets,
    missing_docstrings,
    sizes,
)


@pytest.fixture(scope="module")
def modules():
    """Parsed at once: the collector would walk the growing trees again and again."""
    found = _modules()
    gc.disable()
    try:
        for module in found:
            module.find()
        gc.freeze()
    finally:
        gc.enable()
    return found


@pytest.fixture(scope="module")
def graph(modules):
    return _import_graph(modules)


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.__name__)
def test_the_source_follows_each_architecture_rule(rule, modules):
    offences = [
        f"{module.path}:{line}: {what}" for module in modules for line, what in rule(module)
    ]
    assert [] == offences, "\n".join(offences)


def _count_statements(module):
    statements = (node for node in ast.walk(module.tree) if isinstance(node, ast.stmt))
    return sum(
        not isinstance(node, ast.Import | ast.ImportFrom)
        and not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant))
        for node in statements
    )


def test_each_package_keeps_to_its_budget_of_statements(modules):
    counts = Counter()
    for module in modules:
        folders = module.path.parent.parts
        counts["/".join(folders[: 2 if folders[0] == "peerdisco" else 1])] += _count_statements(
            module
        )
    unused = {name: STATEMENT_BUDGETS.get(name, 0) - count for name, count in counts.items()}
    assert {} == {
        name: left for name, left in unused.items() if not 0 <= left <= UNUSED_STATEMENTS_MAX
    }


def test_no_test_file_imports_another():
    importing = re.compile(r"^from (tests(?:\.\w+)*\.test_\w+) import", re.MULTILINE)
    offences = [
        f"{path} imports {module}"
        for path in sorted((ROOT / "tests").rglob("*.py"))
        for module in importing.findall(path.read_text(encoding="utf-8"))
        if module.rpartition(".")[2] != path.stem  # A subprocess may import the file itself.
    ]
    assert [] == offences


def test_no_file_is_in_an_import_cycle(graph):
    """Imports inside functions, for annotations and by `import_module` only hide a cycle."""
    assert [] == _cycle(graph)


def _client_layer(name):
    path = name.removeprefix("peerdisco.client.") + "."
    for number, layer in enumerate(CLIENT_LAYERS.split("\n\n")):
        if any(path.startswith(f"{entry}.") for entry in layer.split()):
            return number
    raise AssertionError(f"add {name} to CLIENT_LAYERS")


def test_no_module_of_the_client_imports_a_higher_layer(graph):
    client = [name for name in graph if name.startswith("peerdisco.client.")]
    offences = [
        f"{name} imports {imported}"
        for name in client
        for imported in graph[name]
        if imported in client and _client_layer(imported) > _client_layer(name)
    ]
    assert [] == offences


@pytest.mark.parametrize(("importer", "imported"), BACK_IMPORTS)
def test_every_allowed_back_import_is_still_needed(graph, importer, imported):
    assert _cycle({**graph, importer: [*graph[importer], imported]})


@pytest.mark.parametrize("package", [*PACKAGES, "peerdisco.node"])
def test_the_folders_of_a_package_are_layers(package, graph):
    """They have an order in which each imports only those before it."""
    folders: dict[str, list[str]] = {}
    for name, imported in graph.items():
        if folder := _folder(package, name):
            others = (_folder(package, other) for other in imported)
            folders.setdefault(folder, []).extend(one for one in others if one not in ("", folder))
    assert [] == _cycle(folders)


@cache
def _folder(package, name):
    """The folder of a package in which a module is; empty for one that lies loose or elsewhere."""
    if not name.startswith(f"{package}."):
        return ""
    folder = name.removeprefix(f"{package}.").partition(".")[0]
    top, *inner = package.split(".")
    return folder if ROOT.joinpath(PACKAGES[top], *inner, folder).is_dir() else ""


def _import_graph(modules):
    """For each module, those of the product that it imports."""
    names = {module.name for module in modules}
    graph = {}
    for module in modules:
        imported = []
        for node in _executed(module.tree) if module.matches(REFER_BACK) else ast.walk(module.tree):
            if isinstance(node, ast.Import):
                imported += [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                full = (f"{node.module}.{alias.name}" for alias in node.names)
                imported += [name if name in names else node.module for name in full]
        imported += _imported_by_name(module)
        graph[module.name] = [
            name
            for name in imported
            if name in names and name != module.name and (module.name, name) not in BACK_IMPORTS
        ]
    return graph


def _imported_by_name(module):
    """Yield the modules whose names a module passes to `import_module` as literals."""
    for call in module.find(ast.Call):
        is_import = module.dotted(call.func) == "importlib.import_module"
        if is_import and isinstance(call.args[0], ast.Constant):
            yield call.args[0].value


def _executed(node):
    """Like `ast.walk`, without expressions and what only type checkers read."""
    yield node
    only_typing = isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"
    for child in node.orelse if only_typing else ast.iter_child_nodes(node):
        if not isinstance(child, ast.expr):
            yield from _executed(child)


def _cycle(graph):
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        return error.args[1]
    return []


@pytest.mark.parametrize(
    ("source", "is_cycle"),
    [
        ("from peerdisco.a import name", True),
        ("def f():\n    from peerdisco import a", True),
        ("def f():\n    import peerdisco.a", True),
        ("if TYPE_CHECKING:\n    import peerdisco.a", True),
        ("from importlib import import_module\nimport_module('peerdisco.a')", True),
        ("import peerdisco.c", False),
    ],
)
def test_a_cycle_is_found(source, is_cycle):
    pair = [_module("import peerdisco.b", "peerdisco/a.py"), _module(source, "peerdisco/b.py")]
    assert is_cycle == bool(_cycle(_import_graph(pair)))


@pytest.mark.parametrize("glob", MUST_BE_PURE + OUTSIDE_THE_SIMULATOR + DECODING + REFER_BACK)
def test_every_glob_matches_a_module(glob, modules):
    assert any(module.matches((glob,)) for module in modules)


def _module(source, path):
    module = Module(next(p for p in PACKAGES if path.startswith(PACKAGES[p])), PurePosixPath(path))
    module.__dict__["text"] = source
    return module


def _judge(rule, source, path="peerdisco/example.py"):
    return [what for _, what in rule(_module(source, path))]


WAITING = """
import asyncio
async def wait(tasks):
    done, pending = await asyncio.wait(tasks)
    for task in done: pass
"""


@pytest.mark.parametrize(
    ("rule", "source"),
    [
        (wrong_imports, "from peerdisco_sim.world.world import World"),
        (wrong_imports, "def f():\n    import peerdisco_sim"),
        (wrong_imports, "from . import sibling"),
        (banned_names, "import time as clock\nx = clock.monotonic"),
        (banned_names, "from time import time\ntime()"),
        (banned_names, "from datetime import datetime\ndatetime.now()"),
        (banned_names, "import random\nrandom.shuffle([])"),
        (banned_names, "from random import choice\nchoice([])"),
        (banned_names, "import random\nrandom.Random()"),
        (banned_names, "open('x')"),
        (banned_names, "import sqlite3"),
        (banned_names, "from asyncio import create_task\ncreate_task(x)"),
        (reaching_outside, "from peerdisco.host.storage.disk import HostDisk"),
        (reaching_outside, "from peerdisco.node.startup import daemon"),
        (reaching_outside, "import peerdisco.client.job"),
        (records_decoded_in_the_daemon, "from peerdisco.dataflow import read_records"),
        (shared_state, "seen: dict[str, int] = {}"),
        (shared_state, "def f():\n    global x\n    x = 1"),
        (orders_of_sets, "for x in {1, 2}: pass"),
        (orders_of_sets, "def f(a: set[str]):\n    return [x for x in a]"),
        (orders_of_sets, "def f(a):\n    b = set(a)\n    return list(b)"),
        (orders_of_sets, "def f(a):\n    return ','.join({x for x in a})"),
        (
            orders_of_sets,
            "class A:\n    def f(self):\n        self.b = set()\n        b, *c = *self.b, 1",
        ),
        (orders_of_sets, WAITING),
        (missing_docstrings, "x = 1"),
        (sizes, "def f():\n" + "    x = 1\n" * 71),
    ],
)
def test_each_rule_detects_a_violating_example(rule, source):
    assert _judge(rule, source)


@pytest.mark.parametrize(
    ("rule", "source"),
    [
        (wrong_imports, "from peerdisco_gossip import Membership"),
        (banned_names, "import random\ndef f(rng: random.Random): rng.random()"),
        (banned_names, "import random\nrandom.Random('seed')"),
        (banned_names, "async def f(disk): await disk.open('x')"),
        (reaching_outside, "from peerdisco.machine import Machine"),
        (records_decoded_in_the_daemon, "from peerdisco.dataflow.texts.lines import LinesWriter"),
        (shared_state, "NAMES = {'a': 1}"),
        (orders_of_sets, "def f(a: set[str]):\n    return sorted(a)"),
        (orders_of_sets, "def f(a: set[str]):\n    return sorted(x.id for x in a)"),
        (orders_of_sets, "def f(a):\n    a = set(a)\n    a = sorted(a)\n    return list(a)"),
        (sizes, "def f():\n    '''" + "x\n" * 100 + "'''\n"),
    ],
)
def test_each_rule_accepts_allowed_code(rule, source):
    assert _judge(rule, source) == []


def test_a_pure_module_may_not_know_the_clock_or_the_loop():
    pure = '"""Rules. Pure."""\n'
    assert _judge(impurities, f"{pure}import asyncio")
    assert _judge(impurities, f"{pure}from time import monotonic")
    assert _judge(impurities, f"{pure}async def f(): pass")
    assert _judge(impurities, f"{pure}import random") == []
    assert _judge(impurities, "import random", "gossip/peerdisco_gossip/core.py")
    assert _judge(impurities, "import asyncio", "gossip/peerdisco_gossip/driver.py") == []
