"""Writes the pages of this folder from help texts, signatures and docstrings: `make reference`.

It uses neither click's formatter nor the `repr` of types, so the output does not depend on the
terminal or on the version of Python. Environment variables have no docstrings; their meanings are
in `variables.toml`. `tests/test_documents.py` fails when a page is out of date.
"""

import annotationlib
import inspect
import json
import re
import textwrap
import tomllib
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from pathlib import Path
from typing import Any

import click

import peerdisco
from peerdisco import functions, util
from peerdisco.cli.start import peerdisco as root_command
from peerdisco.client.jobs.records import Records
from peerdisco.client.schedules import Schedules
from peerdisco.client.webhook import Webhook
from peerdisco.node.api.openapi.document import build_document
from peerdisco.node.api.openapi.schemas import Json
from peerdisco.node.startup.settings import describe_settings
from peerdisco.program.hints import signature
from peerdisco.spec.job_options import OPTIONS, Option, Scope, Source, accepted_by
from peerdisco.spec.running_task import TaskFacts

FOLDER = Path(__file__).parent
NOTICE = "<!-- Generated from the code by `make reference`. Do not edit. -->"
RETURNED = (Records, peerdisco.Cluster, Schedules, Webhook)
"""Classes whose objects a program gets, but does not construct."""
DATASETS = "dataset-methods.md"
PLANS = "plans.md"
PLANS_TABLE = re.compile(r"(?<=generates this table\. -->\n).*?(?=<!--)", re.DOTALL)
COMMON_MIN = 15
"""An option that at least this many commands share is described once."""
MAIN_OPTIONS = (
    "input", "map", "reduce", "map_reader", "partitions", "sort", "params", "output", "packages",
    "memory", "cache", "resume",
)  # fmt: skip
DISCO_OPTIONS = (
    "map_init", "reduce_init", "map_input_stream", "map_output_stream", "reduce_input_stream",
    "reduce_output_stream", "save_results", "status_interval",
)  # fmt: skip
MAIN_SETTINGS = (
    "coordination.job.retries", "coordination.job.timeout_s", "coordination.job.memory_bytes",
    "coordination.job.max_failed_inputs",
    "coordination.extra_slots_level", "layout.join_after_s", "layout.dead_after_s",
    "storage.repair_bytes_per_s", "storage.repair_busy_bytes_per_s", "storage.scrub_period_s",
    "storage.scrub_bytes_per_s", "storage.low_share", "storage.low_bytes", "storage.quarantine_s",
    "storage.collection_interval_s", "execution.memory_bytes_max", "execution.fetch_buffer_bytes",
    "execution.shared_bytes_max", "environments.size_bytes_max", "environments.builds_max",
    "environments.build_timeout_s",
)  # fmt: skip
SOURCE_NAMES = {Source.CLASS: "class attribute", Source.MODULE: "global variable"}
SECTION = re.compile(r"^(Args|Attributes|Raises):\n((?: {4}.*\n?)+)", re.MULTILINE)
RESULT = re.compile(r"^(Returns|Yields):\n((?: {4}.*\n?)+)", re.MULTILINE)
EXAMPLE = re.compile(r"^Examples?:\n((?: {4}.*\n?|\n(?= {4}))+)", re.MULTILINE)
ENTRY = re.compile(r"^ {4}(\S.*?): (.*(?:\n {8}.*)*)", re.MULTILINE)

REST_INTRODUCTION = """\
Every node serves this API on its client port, together with [Disco's API](disco-rest-api.md). For
example, this command appends a text file to the tag `notes`:

```sh
curl -H 'X-Peerdisco: 1' -T notes.txt -X POST localhost:8989/api/v1/tags/notes/chunks
```

You can also [submit a shell job and download its results](../shell-commands.md#from-curl).

## Generate a client

This page is generated from the OpenAPI 3.1 description that every node serves:

```sh
curl -O localhost:8989/api/v1/openapi.json
openapi-python-client generate --path openapi.json
```

Let the client follow redirects, and generate it again after an upgrade. That generator warns that
it cannot parse certificates, ZIP files and images, but their bytes are in the response's `content`.
If the client port is [open to the network](../security.md#tokens-for-other-machines), use
`https://` and a token."""
REST_GUIDES = {
    "Jobs": "[shell jobs](../shell-commands.md) and "
    "[bad records](../failures-and-scheduling.md#bad-records)",
    "Outputs": "[caching and resuming](../reuse.md)",
    "Blobs": "[what is durable when](../architecture.md#what-is-durable-when)",
    "Schedules": "the guide to [schedules](../schedules.md)",
    "Monitoring": "the guide to [monitoring](../monitoring.md)",
    "Deployments": "[adding machines](../deploy.md#adding-machines-from-the-pages)",
    "Access": "[read-only tokens](../security.md#read-only-tokens) and [secrets](../secrets.md)",
}

type Blocks = Iterator[str]
"""Headings, paragraphs, tables and code of a page."""

OPTION_TYPES_FILE = FOLDER.parents[1] / "peerdisco/client/option_types.py"
OPTION_TYPES = '''"""The options of each interface, for type checkers and editors.

Do not edit: `docs/reference/generate.py` derives this file from `Job.run` and `job_options.py`.
"""

from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Literal, TypedDict

from peerdisco.client.job import Job
from peerdisco.client.jobs.progress import Show
from peerdisco.client.resolve import Peer


class ProgramOptions(TypedDict, total=False):
    """The options of a whole program on the cluster."""

{program}


class MapOptions(ProgramOptions, total=False):
    """The options that `peerdisco.map` shares with `Job.run`."""

{items}


class ExecutorOptions(MapOptions, total=False):
    """The options of an `Executor`."""

    scratch_files: bool | None


class _Submission(TypedDict, total=False):
    name: str | None
    peer: Peer
    show: Show


class ActionOptions(ExecutorOptions, _Submission, total=False):
    """The options of a dataset's actions."""

    single_task: bool | None
{dataset}


class DatabaseOptions(_Submission, total=False):
    """The options of `read_sql`."""

{database}
'''


def pages() -> dict[str, str]:
    """The text of each page, by file name."""
    makers = {
        "commands.md": commands,
        "python.md": python,
        "job-options.md": job_options,
        "settings.md": settings,
        "environment.md": environment,
        "rest-api.md": rest_api,
    }
    written = {}
    if "read" in dir(peerdisco):  # it needs the extra `data`
        makers[DATASETS] = datasets
        written[PLANS] = plans()
    return written | {
        name: "\n\n".join(filter(None, [NOTICE, *make()])) + "\n" for name, make in makers.items()
    }


def plans() -> str:
    """The page about how a query runs, with the planner's current table."""
    from peerdisco.dataset.execution import ways

    shown = [way for way in (*ways.PLANS, *ways.PLACES) if way.rules]

    def list_limits(name: str, text: str, shift: int = 0) -> list[str]:
        limits = (getattr(way, name) if way.column_bytes_max else 0 for way in shown)
        return [text.format(limit >> shift) if limit else "" for limit in limits]

    sizes = list_limits("column_bytes_max", "{:,} MB", 20)
    sizes[shown.index(ways.STATEMENT)] += " [for each thread](#sizes)"
    rows = [
        ("Decoded columns of Parquet or data frames", *sizes),
        ("Inputs in other formats", *list_limits("other_bytes_max", "{:,} MB", 20)),
        ("Files of one source", *list_limits("files_max", "{:,}")),
        ("Rows that any join may return", *list_limits("joined_rows_max", "{:,}")),
        ("**Ruled out if**", *[""] * len(shown)),
    ]
    for rule in dict.fromkeys(rule for way in shown for rule in way.rules):
        summary = f"{rule.reason[0].upper()}{rule.reason[1:]}."
        rows.append((summary, *("✗" * (rule in way.rules) for way in shown)))
    header = ("Limits", *(way.name.capitalize() for way in shown))
    lines = (f"| {' | '.join(row)} |" for row in (header, ("---",) * len(header), *rows))
    text = "\n".join(["", *lines, "", ""])
    return PLANS_TABLE.sub(lambda _: text, (FOLDER / PLANS).read_text(encoding="utf-8"))


def commands() -> Blocks:
    """Every command with its arguments and options."""
    found = list(_walk(root_command, "peerdisco"))
    rows = [_option_row(option) for _, command in found for option in _options(command)]
    common = [row for row in dict.fromkeys(rows) if rows.count(row) >= COMMON_MIN]
    yield "# Commands"
    groups = [path for path, _ in found if path.count(" ") == 1]
    yield ", ".join(f"[{path.split()[1]}](#{path.replace(' ', '-')})" for path in groups)
    yield (
        "Every command accepts `-h` or `--help`. See also the "
        "[exit codes](../operations.md#exit-codes)."
    )
    yield "## Common options"
    yield _table(("option", "default", "meaning"), common)
    for path, command in found:
        yield f"{'##' if path.count(' ') < 2 else '###'} {path}"
        pieces = command.collect_usage_pieces(click.Context(command))
        if isinstance(command, click.Group):  # click's versions differ in these brackets
            pieces[-1] = "[COMMAND]" if command.invoke_without_command else "COMMAND"
        yield "    " + " ".join([path, *filter(None, pieces)])
        text = _described(path, command.help)
        yield _prose(re.sub(r"\n\n(\x08\n)?(?=peerdisco )", "\n\n    ", text))  # examples
        own = [_option_row(option) for option in _options(command)]
        yield _table(("option", "default", "meaning"), [row for row in own if row not in common])
        if shared := [re.findall(r"--[\w-]+", row[0])[0] for row in own if row in common]:
            yield f"[Common options](#common-options): `{'`, `'.join(shared)}`."


def _walk(command: click.Command, path: str) -> Iterator[tuple[str, click.Command]]:
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            below = command.get_command(context, name)
            assert below is not None
            yield from _walk(below, f"{path} {name}")


def _options(command: click.Command) -> list[click.Option]:
    return [one for one in command.params if isinstance(one, click.Option) and not one.hidden]


def _option_row(option: click.Option) -> tuple[str, str, str]:
    names = ", ".join([*option.opts, *option.secondary_opts])
    if not option.is_flag:
        choices = "|".join(getattr(option.type, "choices", ()))
        names += f" {option.metavar or choices or option.type.name.split()[0].upper()}"
    default = option.to_info_dict()["default"]
    shown = " ".join(default) if isinstance(default, tuple) else default
    is_plain = not option.is_flag and shown not in (None, "")
    meaning = _described(names, option.help)
    if option.required:
        meaning += " Required."
    return f"`{names}`", f"`{shown}`" if is_plain else "", meaning


def python() -> Blocks:
    """The public classes and functions."""
    names = [name for name in peerdisco.__all__ if name[0] != "_"]
    names.insert(names.index("Map"), "map")
    names.insert(names.index("per_process"), "shared")
    names.insert(names.index("Executor"), "Remembered")
    names += ["run_program", "Run", "run_time", "run_interval", "once"]
    public = {name: getattr(peerdisco, name) for name in names} | {
        "Schedules": Schedules,
        "Webhook": Webhook,
    }
    errors = {
        name: value
        for name, value in public.items()
        if inspect.isclass(value) and issubclass(value, Exception)
    }
    linked = [name for name in public if name not in errors and name != "Map"]  # it follows `map`
    yield "# Python interface"
    yield (
        "The guides to [jobs](../jobs.md), [functions](../functions.md) and [DDFS](../ddfs.md) "
        "have examples."
    )
    yield ", ".join(f"[{name}](#{name.lower()})" for name in linked) + (
        "; [Records](#records), [exceptions](#exceptions), "
        "[peerdisco.functions](#peerdiscofunctions), [peerdisco.util](#peerdiscoutil)"
    )
    for name, value in {**public, "Records": Records}.items():
        if name not in errors:
            yield from _definition("##", name, value)
    yield "## Exceptions"
    yield _table(
        ("exception", "is a", "meaning"),
        (
            (
                f"`{name}`",
                ", ".join(f"`{base.__name__}`" for base in error.__mro__[1:-3]),
                _doc(error).partition("\n\n")[0],
            )
            for name, error in errors.items()
        ),
    )
    yield "## peerdisco.functions"
    for name in functions.__all__:
        value = getattr(functions, name)
        if name == "Task":
            yield from ("### Task", _markdown(_doc(TaskFacts)))
        elif isinstance(value, tuple):
            chain = ", ".join(f"`{one.__name__}`" for one in value)
            yield from (f"### {name}", f"A chain of input streams: {chain}.")
        elif name not in public:
            yield from _definition("###", name, value)
    yield "## peerdisco.util"
    yield from _definition("###", "kvgroup", util.kvgroup)


def datasets() -> Blocks:
    """The functions and methods of datasets."""
    from peerdisco.dataset.actions import DatasetActions
    from peerdisco.dataset.dataset import Dataset, Groups
    from peerdisco.dataset.results import Rows

    yield from (
        "# Dataset methods",
        "See the [guide](../datasets.md) and the [rules](datasets.md).",
    )
    for name in ("read", "read_sql", "secret", "from_items", "query", "sql", "call"):
        yield from _definition("##", name, getattr(peerdisco, name))
    for kind in (Dataset, Groups, Rows, peerdisco.BadQuery):
        yield from (f"## {kind.__name__}", _markdown(_doc(kind)))
        inherited = vars(DatasetActions) if kind is Dataset else {}
        for name, method in (*vars(kind).items(), *inherited.items()):
            if name[0] != "_" and callable(method):
                yield from _definition("###", f"{kind.__name__}.{name}", method)
    yield from _definition("##", "Lookup", peerdisco.Lookup)


def _definition(level: str, name: str, value: Any) -> Blocks:
    yield f"{level} {name}"
    if value is peerdisco.Job.run:
        yield f"{_doc(value).splitlines()[0]} See [job options](job-options.md)."
        return
    call = value.__init__ if inspect.isclass(value) else value
    if inspect.isroutine(call) and hasattr(call, "__code__") and value not in RETURNED:
        yield f"```python\n{_signature(name.rpartition('.')[2], call)}\n```"
    yield _markdown(_doc(value))
    if not inspect.isclass(value):
        return
    members = [
        member
        for base in value.__mro__
        if base.__module__.startswith("peerdisco")
        for member in vars(base)
        if member[0] != "_"
    ]
    found = {member: getattr(value, member) for member in members}
    fields = getattr(value, "__dataclass_fields__", ())
    methods = {
        member: one
        for member, one in found.items()
        if (inspect.isfunction(one) or inspect.ismethod(one)) and member not in fields
    }
    if value is peerdisco.AsyncDDFS:
        yield ", ".join(f"[{member}](#ddfs{member})" for member in methods)
        return
    for member, method in methods.items():
        yield from _definition(f"{level}#", f"{name}.{member}", method)


def _signature(name: str, function: Callable[..., Any]) -> str:
    """Without annotations, most of which are aliases that a reader cannot look up here."""
    parameters = [
        one.replace(annotation=one.empty, default=_shown(one.default))
        for one in signature(function).parameters.values()
        if one.name != "self" and not one.name.startswith("_")
    ]
    parts = str(inspect.Signature(parameters))[1:-1]
    if len(name) + len(parts) > 96:
        parts = "\n    " + re.sub(r", (?=[*/]|\w+(=|,|$))", ",\n    ", parts) + ",\n"
    return f"{name}({parts})"


class _Source(str):
    """A default value as it would be typed."""

    __slots__ = ()
    __repr__ = str.__str__


def _shown(default: object) -> object:
    if default is inspect.Parameter.empty:
        return default
    text = repr(default).replace("'", '"')
    return _Source("..." if "<" in text else text)


def job_options() -> Blocks:
    """The arguments of `Job.run`."""
    yield "# Job options"
    yield "These are the keyword arguments of `Job.run`. The [guide](../jobs.md) has more examples."
    yield _example(EXAMPLE.findall(_doc(peerdisco.Job))[0])
    yield (
        "Some options can also be set as an attribute of a Job subclass, as a global variable in a "
        "file that has no Job class, or as a flag of "
        "[`peerdisco job submit`](commands.md#peerdisco-job-submit)."
    )
    others = [name for name in OPTIONS if name not in MAIN_OPTIONS + DISCO_OPTIONS]
    yield from ("## Main options", *_describe_options(MAIN_OPTIONS))
    yield from ("## More options", *_describe_options(others))
    yield "## Disco's options"
    yield "These options exist mainly for [programs that were written for Disco](../from-disco.md)."
    yield from _describe_options(DISCO_OPTIONS)
    yield from ("## Submitting", _markdown(_doc(peerdisco.Job.run).partition("Args:\n")[0]))


def _describe_options(names: Iterable[str]) -> Blocks:
    for name in names:
        option = OPTIONS[name]
        yield f"### {name}"
        yield _escaped(option.help)
        yield "\n".join(_option_facts(option))


def _option_facts(option: Option) -> Iterator[str]:
    if option.default not in (None, (), ""):
        yield f"- Default: `{option.default!r}`"
    if option.flag:
        yield f"- Flag: `--{option.name.replace('_', '-')}`"
    if option.sources:
        yield "- Also read from: " + ", ".join(SOURCE_NAMES[source] for source in option.sources)


def settings() -> Blocks:
    """What `--set` accepts."""
    yield "# Settings"
    yield (
        "Change these with `peerdisco --set NAME=VALUE`, or under `[set]` in a "
        "[configuration file](../operations.md#settings); a node reads them when it starts. Its "
        "other settings are the [options of `peerdisco`](commands.md#peerdisco)."
    )
    yield (
        "Times are in seconds. Numbers may end in K, M, G or T, which are powers of 1024. The "
        "defaults are those of a cluster on a network: on loopback, `layout.join_after_s` and "
        "some times of `gossip` are shorter."
    )
    rows = {}
    for setting in describe_settings():
        name = setting.name.removeprefix("set.")
        assert isinstance(setting.default, int | float)
        rows[name] = f"`{name}`", _number(name, setting.default), _described(name, setting.meaning)
    heads = ("setting", "default", "meaning")
    yield from ("## Main settings", _table(heads, [rows.pop(name) for name in MAIN_SETTINGS]))
    yield "## Tuning"
    yield (
        "The other settings tune the inner workings of a node. Change one only for a problem that "
        "you have measured. Leave `coordination.wire` alone: it is for tests of upgrades."
    )
    for component, names in groupby(sorted(rows, key=_component), _component):
        yield from (f"### {component}", _table(heads, [rows[name] for name in names]))


def _component(setting: str) -> str:
    return setting.partition(".")[0]


def _number(name: str, value: float) -> str:
    for unit, size in (("T", 1 << 40), ("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)):
        if "bytes" in name and value and value % size == 0:
            return f"{int(value) // size}{unit}"
    return str(value).removesuffix(".0")


def environment() -> Blocks:
    """The variables of `variables.toml`, and those that stand for a node's options."""
    sections = tomllib.loads((FOLDER / "variables.toml").read_text(encoding="utf-8"))
    yield "# Environment variables"
    for title, variables in sections.items():
        rows = [(f"`{'`, `'.join(names.split())}`", text) for names, text in variables.items()]
        yield from (f"## {title}", _table(("variable", "meaning"), rows))
    yield "## Options of a node"
    yield (
        "Each variable sets an [option of `peerdisco`](commands.md#peerdisco). It overrides the "
        "[configuration files](../operations.md#settings), and the command line overrides it. "
        "Flags take `1` or `0`; `PEERDISCO_SET` takes several settings with spaces between them."
    )
    yield _table(
        ("variable", "option"),
        ((f"`{one.envvar}`", f"`{one.opts[0]}`") for one in _options(root_command) if one.envvar),
    )


def rest_api() -> Blocks:
    """The operations and types of the OpenAPI description."""
    document = build_document()
    operations = [
        (f"`{method.upper()} {path}`", operation)
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    ]
    titles = [*(section["name"] for section in document["tags"]), "Types"]
    yield from ("# REST API", ", ".join(map(_link, titles)), REST_INTRODUCTION)
    yield from ("## General rules", document["info"]["description"])
    parameters = [parameter for _, operation in operations for parameter in operation["parameters"]]
    for title, location in (("Path parameters", "path"), ("Headers", "header")):
        shared = {found["name"]: found for found in parameters if found["in"] == location}
        yield from (
            f"### {title}",
            _parameter_table("name", map(shared.__getitem__, sorted(shared))),
        )
    errors = document["components"]["responses"].items()
    rows = [(name.removeprefix("Error"), error["description"]) for name, error in errors]
    yield from ("### Errors", "The body of an error is a [Problem](#problem).")
    yield _table(("status", "meaning"), rows)
    for section in document["tags"]:
        yield from _rest_section(section, operations)
    yield "## Types"
    for name, schema in document["components"]["schemas"].items():
        yield from (f"### {name}", _prose(schema["description"]))
        if "enum" in schema:
            yield f"The value is {_json_type(schema)}."
        fields = (
            {"name": key, "schema": field, "required": key in schema["required"], **field}
            for key, field in schema.get("properties", {}).items()
        )
        yield _parameter_table("field", fields)


def _rest_section(section: Json, operations: Sequence[tuple[str, Json]]) -> Blocks:
    title = section["name"]
    own = {request: operation for request, operation in operations if title in operation["tags"]}
    yield from (f"## {title}", section["description"])
    if title in REST_GUIDES:
        yield f"See also {REST_GUIDES[title]}."
    rows = [(_link(operation["operationId"]), request) for request, operation in own.items()]
    yield _table(("operation", "request"), rows)
    for request, operation in own.items():
        yield from (f"### {operation['operationId']}", request)
        yield from (_described(request, operation["summary"]), _prose(operation["description"]))
        query = (parameter for parameter in operation["parameters"] if parameter["in"] == "query")
        yield _parameter_table("parameter", query)
        yield "\n".join(_operation_facts(operation))


def _operation_facts(operation: Json) -> Iterator[str]:
    checks_token = operation["x-access"] == "public" and operation["security"]
    yield f"- Access: {'the token above' if checks_token else operation['x-access']}"
    if headers := [found["name"] for found in operation["parameters"] if found["in"] == "header"]:
        yield f"- [Headers](#headers): `{'`, `'.join(headers)}`"
    if body := operation.get("requestBody"):
        yield f"- {'Body' if body['required'] else 'Optional body'}: {_body_types(body)}"
    errors = [status for status, response in operation["responses"].items() if "$ref" in response]
    for status, response in operation["responses"].items():
        if status not in errors:
            yield f"- Status {status}: {_body_types(response) or 'no body'}"
    yield f"- [Errors](#errors): {', '.join(errors)}"


def _body_types(body: Json) -> str:
    return " or ".join(
        _json_type(content["schema"]) if "$ref" in content["schema"] else f"`{media_type}`"
        for media_type, content in body.get("content", {}).items()
    )


def _parameter_table(head: str, parameters: Iterable[Json]) -> str:
    rows = []
    for parameter in parameters:
        schema = parameter["schema"]
        default = "required" if parameter["required"] else ""
        if "default" in schema and not default:
            default = f"`{json.dumps(schema['default'])}`"
        meaning = parameter.get("description", "")
        rows.append((f"`{parameter['name']}`", _json_type(schema), default, meaning))
    return _table((head, "type", "default", "meaning"), rows)


def _json_type(schema: Json) -> str:
    match schema:
        case {"$ref": reference}:
            return _link(reference.rpartition("/")[2])
        case {"anyOf": alternatives}:
            return " or ".join(map(_json_type, alternatives))
        case {"enum": values}:
            return "one of " + ", ".join(f"`{value}`" for value in values)
        case {"prefixItems": members}:
            return f"({', '.join(map(_json_type, members))})"
        case {"items": {"anyOf": _} as item}:
            return f"array of ({_json_type(item)})"
        case {"items": item}:
            return f"array of {_json_type(item)}"
        case {"additionalProperties": value}:
            return f"map of {_json_type(value)}"
        case {"contentEncoding": "base64"}:
            return "Base64 string"
        case {"type": "integer", "minimum": 0, "maximum": 1}:
            return "0 or 1"
    return str(schema["type"])


def _link(heading: str) -> str:
    return f"[{heading}](#{heading.lower()})"


def _doc(value: Any) -> str:
    return _described(value.__qualname__, value.__doc__)


def _described(name: str, text: str | None) -> str:
    if not text:
        raise ValueError(f"{name} has no description: add one to its docstring or help text")
    return inspect.cleandoc(text)


def _entries(docstring: str, title: str) -> dict[str, str]:
    """The entries of a section such as `Args:`."""
    sections = dict(SECTION.findall(docstring))
    return {name: " ".join(text.split()) for name, text in ENTRY.findall(sections.get(title, ""))}


def _markdown(docstring: str) -> str:
    def listed(section: re.Match[str]) -> str:
        title = "" if section[1] == "Args" else f"{section[1]}:\n\n"
        entries = _entries(section[0], section[1]).items()
        return title + "".join(
            f"- `{name.replace(', ', '`, `')}`: {text}\n" for name, text in entries
        )

    examples = [_example(section) for section in EXAMPLE.findall(docstring)]
    text = EXAMPLE.sub("", docstring)
    text = RESULT.sub(lambda section: f"{section[1]}: {textwrap.dedent(section[2])}", text)
    return "\n\n".join([_prose(SECTION.sub(listed, text)).strip(), *examples])


def _example(section: str) -> str:
    """Convert an `Example:` section to Markdown, with a code block for each `>>>` paragraph."""
    paragraphs = textwrap.dedent(section).strip().split("\n\n")
    return "\n\n".join(
        f"```pycon\n{paragraph}\n```" if paragraph.startswith(">>>") else _escaped(paragraph)
        for paragraph in paragraphs
    )


def _prose(text: str) -> str:
    """Indent examples as code blocks, and escape what Markdown would take for markup."""
    return "\n\n".join(
        re.sub(r"^ {1,3}(?=\S)", "    ", part, flags=re.MULTILINE)
        if part.startswith(" ")
        else _escaped(part)
        for part in text.split("\n\n")
    )


def _escaped(text: str) -> str:
    return re.sub(r"(`[^`]*`)|[<*$]", lambda found: found[1] or f"\\{found[0]}", text)


def _table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    cells = [[_escaped(" ".join(cell.split())).replace("|", r"\|") for cell in row] for row in rows]
    lines = [f"| {' | '.join(row)} |" for row in (heads, *cells)]
    return "\n".join([lines[0], "|---" * len(heads) + "|", *lines[1:]]) if cells else ""


def option_types() -> str:
    """Return the module from which type checkers learn the options of each interface."""
    types = annotationlib.get_annotations(peerdisco.Job.run, format=annotationlib.Format.STRING)

    def declare(scope: Scope, inherited: Scope = Scope.NONE) -> str:
        names = set(accepted_by(scope)) - set(accepted_by(inherited) if inherited else ())
        fields = (
            (name, types[name].removesuffix(" | None")) for name in sorted(names & types.keys())
        )
        return "\n".join(f"    {name}: {kind} | None" for name, kind in fields).replace("'", '"')

    return OPTION_TYPES.format(
        program=declare(Scope.PROGRAM),
        items=declare(Scope.ITEMS, Scope.PROGRAM),
        dataset=declare(Scope.DATASET, Scope.ITEMS),
        database=declare(Scope.DATABASE),
    )


if __name__ == "__main__":
    for file_name, page in pages().items():
        (FOLDER / file_name).write_text(page, encoding="utf-8")
    OPTION_TYPES_FILE.write_text(option_types(), encoding="utf-8")
