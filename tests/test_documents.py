"""The references agree with the code, and the links in all documents lead somewhere."""

import ast
import re
from functools import cache
from importlib import import_module

import pytest

from docs import chart
from docs.reference import generate
from peerdisco.cli.map import SET_FOR_TASKS
from peerdisco.client import resolve
from peerdisco.disco.settings import DEFAULTS
from peerdisco.host.processes.variables import MATHS_THREADS
from peerdisco.node.startup.capacity import EMBEDDED_OPTIONS
from peerdisco.node.startup.settings import known_settings
from peerdisco.spec.resources import THREAD_VARIABLES
from peerdisco.worker.process.subprocesses import INHERITED
from tests.repository import PACKAGES, ROOT

pytestmark = pytest.mark.ci

COMPUTED = {
    "peerdisco.cli.run": [],
    "peerdisco.client.leaks": [],
    "peerdisco.client.runs.main": [],
    "peerdisco.client.runs.launcher": [],
    "peerdisco.client.storage.relay": ["no_proxy"],
    "peerdisco.cli.settings": [resolve.VARIABLE],
    "peerdisco.cli.map": SET_FOR_TASKS,
    "peerdisco.client.packages.cache": (),  # those of uv and pip
    "peerdisco.client.packages.requests": (),  # those that a requirements file names
    "peerdisco.client.packages.tools": (),
    "peerdisco.dataset.databases.address": (),  # the secret that a job names
    "peerdisco.disco.settings": DEFAULTS,
    "peerdisco.worker.process.environment": (),  # those that a job names
    "peerdisco.worker.process.subprocesses": INHERITED,
    "peerdisco.node.startup.capacity": EMBEDDED_OPTIONS.values(),
}
"""The variables that a module reads by a name that is not one of its own constants."""
OWN_VARIABLE = re.compile(r"(PEERDISCO|DISCO|DDFS)_[A-Z_]+")
DOCUMENTS = sorted(
    [*ROOT.glob("*.md")]
    + [
        path
        for folder in ROOT.iterdir()
        if folder.is_dir() and not folder.name.startswith(".")
        if not (folder / "pyvenv.cfg").exists()
        for path in folder.rglob("*.md")
    ]
)
FENCED = re.compile(r"^```.*?^```", re.DOTALL | re.MULTILINE)


def text_of(path):
    return path.read_text(encoding="utf-8")


def first_column(page):
    cells = re.findall(r"^\| (.*?) \|", text_of(generate.FOLDER / page), re.MULTILINE)
    return set(re.findall(r"`(.*?)`", " ".join(cells)))


def modules():
    for package, folder in PACKAGES.items():
        for path in (ROOT / folder).rglob("*.py"):
            parts = path.relative_to(ROOT / folder).with_suffix("").parts
            yield ".".join([package, *parts]).removesuffix(".__init__"), text_of(path)


def test_the_references_are_up_to_date():
    """If this fails, run `make reference`. Pages without its notice are written by hand."""
    pages = {path.name: text_of(path) for path in generate.FOLDER.glob("*.md")}
    generated = {name: text for name, text in pages.items() if text.startswith(generate.NOTICE)}
    generated[generate.PLANS] = pages[generate.PLANS]  # Only its table is generated.
    without_extra = {name: generated[name] for name in (generate.DATASETS, generate.PLANS)}
    assert without_extra | generate.pages() == generated
    assert generate.OPTION_TYPES_FILE.read_text() == generate.option_types()


def test_the_chart_shows_the_current_figures():
    """If this fails, run `python docs/chart.py`."""
    assert text_of(chart.CHART) == chart.draw_chart()


def test_every_setting_of_a_node_is_documented():
    overridden = re.compile(r"""with_overrides\(\s*(?:[\w.]+,\s*)?"(\w+)",""")
    components = {name for _, source in modules() for name in overridden.findall(source)}
    documented = first_column("settings.md")
    assert set(known_settings()) == documented
    assert components == {name.partition(".")[0] for name in documented}


def test_every_environment_variable_in_the_source_is_documented():
    used = {*MATHS_THREADS, *THREAD_VARIABLES}
    for module, source in modules():
        if "environ" in source or "getenv" in source or OWN_VARIABLE.search(source):
            for node in ast.walk(ast.parse(source)):
                used.update(variables(module, node))
    assert {"PEERDISCO", "XDG_STATE_HOME", "NO_COLOR", "TZ"} <= used
    assert set() == used - first_column("environment.md")


def variables(module, node):
    """The variables that a node of a syntax tree looks up, or names by one of our prefixes."""
    match node:
        case ast.Constant(str(text)) if OWN_VARIABLE.fullmatch(text):
            return [text]
        case (
            ast.Call(func=source, args=[name, *_])
            | ast.Subscript(value=source, slice=name)
            | ast.Compare(left=name, comparators=[source])
        ) if re.fullmatch(
            r"(os\.)?(getenv|environb?(\.(get|pop|setdefault))?)", ast.unparse(source)
        ):
            if isinstance(name, ast.Constant):
                return [name.value]
            constant = getattr(import_module(module), ast.unparse(name), None)
            return [constant] if isinstance(constant, str) else COMPUTED[module]
    return []


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_relative_links_and_their_anchors_resolve(document):
    prose = re.sub(r"`[^`]*`", "", FENCED.sub("", text_of(document)))
    links = re.findall(r"\]\((?![a-z]+:)([^)\s]+)\)", prose)
    assert [] == [link for link in links if not resolves(document, link)]


def resolves(document, link):
    path, _, anchor = link.partition("#")
    target = document.parent / path if path else document
    return target.exists() and (not anchor or anchor in anchors(target))


@cache
def anchors(document):
    """As GitHub derives them from headings."""
    headings = re.findall(r"^#+ (.*)", FENCED.sub("", text_of(document)), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
