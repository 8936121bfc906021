"""The programs that simulated users run, and their expected results.

Functions are sent to workers by reference, as this package is installed there. Inputs are drawn
from a random stream; `truth` computes in one process what the cluster computes in many.

This file is part of what a run sends, and therefore of its digest:

- Job packs contain the names of the functions and exceptions that they use.
- The status of a failed job contains a traceback, with the line numbers of the failing function.
  The path of the checkout does not matter (`world/installation.py`).
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from peerdisco import messages
from peerdisco.client.jobs.planning import plan_job
from peerdisco.client.submitting.stages import Stage
from peerdisco.foreign.packs import build_disco
from peerdisco.functions import Task, put
from peerdisco.spec.job_options import DISCO_PACK
from peerdisco.spec.messages.stage_messages import StageSpec
from peerdisco_sim.streams import Stream
from peerdisco_sim.world.foreign import STAGES

type Pairs = list[tuple[Any, Any]]
type Functions = Mapping[str, object]


@dataclass(frozen=True, slots=True)
class SampleProgram:
    """A job with its inputs and its expected result.

    Attributes:
        functions: By Disco's names; see `peerdisco.jobpack.build`.
        texts: One input each.
        input_names: The name of each input, if they have any.
        file_groups: The named inputs of which one task reads several parts.
        partitions: How many labels the map writes.
        has_reduce: Whether there is a second stage.
        truth: All records of the result, in any order.
        ordered: Whether each result must be sorted by its keys.
        fails: If the user's code must fail, a part of the error message.
        stages: A pipeline instead of map and reduce.
        options: The job's options for failures and resources.
        side_results: What its tasks `put`.
        temporary: Whether its results stay on the nodes that made them.
        is_total: Whether its results must be sorted as a whole.
        is_listed_in_order: The same, for a job that keeps the order of its inputs.
        auto_partitions: Whether its reduces are sized by the data.
        reuse: Goes into the JobSpec, as do `resumable_s`, `libraries`, `environment` and
            `output_change`.
        unable: The node that cannot get the libraries or the environment, or `all`.
        is_small_sql: Whether the job is marked as a small query, although it runs functions.
    """

    functions: Functions
    texts: tuple[str, ...]
    partitions: int = 3
    has_reduce: bool = True
    truth: Counter[Any] = field(default_factory=Counter)
    ordered: bool = False
    fails: str = ""
    stages: tuple[StageSpec, ...] = ()
    options: messages.RunOptions = field(default_factory=messages.RunOptions)
    side_results: Mapping[str, bytes] = field(default_factory=dict)
    temporary: bool = False
    output_change: messages.TableChange | None = None
    is_total: bool = False
    auto_partitions: bool = False
    reuse: messages.Reuse | None = None
    resumable_s: float = 0.0
    libraries: tuple[messages.Library, ...] = ()
    environment: messages.Environment | None = None
    unable: str = ""
    input_names: tuple[str, ...] = ()
    file_groups: tuple[messages.FileGroups, ...] = ()
    is_small_sql: bool = False
    is_listed_in_order: bool = False


# -- word count -----------------------------------------------------------------------------


def count_words(text: str, _params: object) -> Iterator[tuple[str, int]]:
    """Yield `(word, 1)` for each word of a text. This is a map function."""
    for word in text.split():
        yield word, 1


def add_up(pairs: Iterator[tuple[str, int]], _params: object) -> Iterator[tuple[str, int]]:
    """Yield the sum of the values for each key. This is a reduce function."""
    totals: dict[str, int] = {}
    for word, number in pairs:
        totals[word] = totals.get(word, 0) + number
    yield from totals.items()


def word_count(draws: Stream, inputs: int = 6) -> SampleProgram:
    """Generate a word count job over random texts."""
    words = [f"w{number}" for number in range(draws.choice((3, 40, 300)))]
    texts = tuple(
        "\n".join(" ".join(draws.choices(words, k=8)) for _ in range(draws.choice((1, 20, 120))))
        for _ in range(inputs)
    )
    truth = Counter(word for text in texts for word in text.split())
    functions = {"map": count_words, "reduce": add_up}
    return SampleProgram(functions, texts, draws.choice((1, 3, 8)), truth=Counter(truth.items()))


# -- sort -----------------------------------------------------------------------------------


def keyed(text: str, _params: object) -> Iterator[tuple[str, str]]:
    """Yield a key and a value for each line of a text. This is a map function."""
    for line in text.splitlines():
        key, _, value = line.partition(" ")
        yield key, value


def same(pairs: Iterator[tuple[str, str]], _params: object) -> Iterator[tuple[str, str]]:
    """Yield all pairs unchanged and in order. This is a reduce function."""
    yield from pairs


def sort(draws: Stream, inputs: int = 5) -> SampleProgram:
    """Generate a sort job with unique records, so that any lost or duplicated record is noticed."""
    serial = 0
    texts = []
    truth: Counter[Any] = Counter()
    for _ in range(inputs):
        lines = []
        for _ in range(draws.choice((0, 10, 150))):
            serial += 1
            pair = (f"k{draws.randrange(500):05d}", str(serial))
            truth[pair] += 1
            lines.append(" ".join(pair))
        texts.append("\n".join(lines))
    functions = {"map": keyed, "reduce": same, "sort": True}
    return SampleProgram(functions, tuple(texts), draws.choice((1, 4)), truth=truth, ordered=True)


# -- join -----------------------------------------------------------------------------------


def sides(text: str, _params: object) -> Iterator[tuple[str, tuple[str, str]]]:
    """Yield `(key, (side, value))` for each line of a join's input. This is a map function."""
    for line in text.splitlines():
        side, key, value = line.split(" ")
        yield key, (side, value)


def join(
    pairs: Iterator[tuple[str, tuple[str, str]]], _params: object
) -> Iterator[tuple[str, tuple[str, str]]]:
    """Yield each pair of left and right values with the same key. This is a reduce function."""
    left: dict[str, list[str]] = {}
    right: dict[str, list[str]] = {}
    for key, (side, value) in pairs:
        (left if side == "L" else right).setdefault(key, []).append(value)
    for key, values in left.items():
        for left_value in values:
            for right_value in right.get(key, ()):
                yield key, (left_value, right_value)


def inner_join(draws: Stream, inputs: int = 4) -> SampleProgram:
    """Generate a job that computes the inner join of two random tables."""
    keys = draws.choice((5, 60))
    rows = [
        (draws.choice("LR"), f"k{draws.randrange(keys)}", f"v{serial}")
        for serial in range(draws.choice((20, 120)))
    ]
    texts = tuple("\n".join(" ".join(row) for row in rows[i::inputs]) for i in range(inputs))
    truth = Counter(
        (key, (one, other))
        for side, key, one in rows
        if side == "L"
        for other_side, other_key, other in rows
        if other_side == "R" and other_key == key
    )
    return SampleProgram({"map": sides, "reduce": join}, texts, truth=Counter(truth))


# -- PageRank -------------------------------------------------------------------------------

DAMPING = 85
SCALE = 1_000_000


def read_graph(text: str, _params: object) -> Iterator[tuple[str, tuple[int, str]]]:
    """Parse a graph, in which each line lists a page and its links.

    Each page starts with the same rank, which is divided among its links.
    """
    for line in text.splitlines():
        page, _, links = line.partition(" ")
        yield from spread_rank((page, (SCALE, links)), None)


def spread_rank(
    entry: tuple[str, tuple[int, str]], _params: object
) -> Iterator[tuple[str, tuple[int, str]]]:
    """Divide a page's rank among its link targets, and pass its links on. This is a map."""
    page, (rank, links) = entry
    yield page, (0, links)
    targets = links.split()
    for target in targets:
        yield target, (rank // len(targets), "")


def gather_rank(
    pairs: Iterator[tuple[str, tuple[int, str]]], _params: object
) -> Iterator[tuple[str, tuple[int, str]]]:
    """Yield each page's new rank.

    Ranks are integers, so the order of the additions does not affect the result.
    """
    ranks: dict[str, int] = {}
    links: dict[str, str] = {}
    for page, (rank, out) in pairs:
        ranks[page] = ranks.get(page, 0) + rank
        links[page] = links.get(page, "") or out
    for page, rank in ranks.items():
        yield page, ((SCALE * (100 - DAMPING) + rank * DAMPING) // 100, links[page])


def graph(draws: Stream, inputs: int = 4) -> tuple[tuple[str, ...], Pairs]:
    """Generate a random graph. Return its input texts, and each page's initial rank and links."""
    pages = [f"p{number}" for number in range(draws.choice((6, 40)))]
    rows = [(page, " ".join(draws.sample(pages, draws.randint(1, 4)))) for page in pages]
    texts = tuple("\n".join(" ".join(row) for row in rows[i::inputs]) for i in range(inputs))
    return texts, [(page, (SCALE, links)) for page, links in rows]


def next_ranks(ranks: Pairs) -> Pairs:
    """Compute one round of PageRank in this process."""
    spread = [pair for entry in ranks for pair in spread_rank(entry, None)]
    return list(gather_rank(iter(spread), None))


# -- a pipeline with failures of its own ----------------------------------------------------

FLAKY = 7
"""One attempt in this many fails as if a server had restarted, and another is throttled."""


class Throttled(Exception):
    """The simulated error of a server that gets too many requests."""


def _ask_server() -> None:
    if Task.attempt % FLAKY == 0:
        raise ConnectionResetError("the server has restarted")
    if Task.attempt % FLAKY == FLAKY // 2:  # never the very next attempt: retry pauses grow fast
        raise Throttled("too many requests")


def read_words(interface: Any, _state: object, _label: int, texts: Iterator[str]) -> None:
    """Write each word to one of three partitions, and store the word count with `put`."""
    _ask_server()
    words = [word for text in texts for word in text.split()]
    for word in words:
        interface.output(len(word) % 3).add(word, 1)
    put(f"words-{Task.taskid}", str(len(words)).encode())


def double(interface: Any, _state: object, label: int, pairs: Iterator[tuple[str, int]]) -> None:
    """Double each count. This stage runs concurrently with the first stage."""
    for word, number in pairs:
        interface.output(label).add(word, 2 * number)


def total(interface: Any, _state: object, label: int, pairs: Iterator[tuple[str, int]]) -> None:
    """Sum the counts of each word in the task's input."""
    _ask_server()
    for record in add_up(pairs, None):
        interface.output(label).add(*record)


def no_totals(_interface: Any, _params: object) -> Counter[str]:
    """Return the initial state of a summing task, which is an empty counter."""
    return Counter()


def count_in(
    _interface: Any, totals: Counter[str], _label: int, pairs: Iterator[tuple[str, int]]
) -> None:
    """Add the counts of one input to the task's totals, as soon as the input is available."""
    _ask_server()
    for word, number in pairs:
        totals[word] += number


def write_totals(interface: Any, totals: Counter[str]) -> None:
    """Write a task's sums after it has read all inputs."""
    for record in totals.items():
        interface.output(0).add(*record)


def pipeline(draws: Stream, inputs: int = 6) -> SampleProgram:
    """Generate a four-stage word count whose functions call an unreliable server."""
    counted = word_count(draws, inputs)
    cores = draws.choice((None, 2, 5))
    plan = plan_job(
        {
            "pipeline": [
                ("split", Stage("read", process=read_words)),
                ("split", Stage("double", process=double), True),
                (
                    draws.choice(("group_node_label", "group_node", "group_label")),
                    Stage("partial", process=total, combine=True, sort=True),
                    draws.choice((True, False)),
                ),
                (
                    draws.choice(("group_label", "group_all")),
                    Stage("total", init=no_totals, process=count_in, done=write_totals),
                    True,
                ),
            ],
            "retry_on": Throttled,
            "retries": 20,
            "max_cores": cores,
            "timeout": cores and 60,  # tasks that hang could leave no slot for backups
            "priority": draws.choice((None, 1)),
        }
    )
    return SampleProgram(
        plan.functions,
        counted.texts,
        truth=Counter((word, 2 * number) for word, number in counted.truth),
        stages=plan.stages,
        options=plan.options,
        side_results={
            f"words-{number}": str(len(text.split())).encode()
            for number, text in enumerate(counted.texts)
        },
        temporary=draws.choice((True, False)),
    )


def again(pair: tuple[str, int], _params: object) -> Iterator[tuple[str, int]]:
    """Yield a record of another job unchanged. This is a map function."""
    yield pair


def reader(truth: Counter[Any]) -> SampleProgram:
    """Build a job that reads another job's results, which must be the sums in `truth`."""
    return SampleProgram({"map": again, "reduce": add_up}, (), 2, truth=truth)


def foreign(draws: Stream) -> SampleProgram:
    """Generate a word count that is run by a worker in another language."""
    counted = word_count(draws)
    jobdict = {"prefix": "foreign", "owner": "", "worker": "job", "pipeline": [], "inputs": []}
    pack = build_disco(jobdict, {"job": b""}, {})
    return SampleProgram({DISCO_PACK: pack}, counted.texts, truth=counted.truth, stages=STAGES)


# -- users' own mistakes --------------------------------------------------------------------


def raise_on_poison(text: str, _params: object) -> Iterator[tuple[str, int]]:
    """Count words, but raise ValueError at the word "poison". This is a faulty map."""
    for word in text.split():
        if word == "poison":
            raise ValueError("cannot digest poison")
        yield word, 1


def yield_rubbish(text: str, _params: object) -> Iterator[Any]:
    """Yield words instead of key-value pairs. This is a faulty map."""
    yield from text.split()


def stop_early(_text: str, _params: object) -> Iterator[tuple[str, int]]:
    """Raise StopIteration, which must not silently end the input. This is a faulty map."""
    raise StopIteration


def reduce_badly(pairs: Iterator[tuple[str, int]], _params: object) -> Iterator[tuple[str, int]]:
    """Read all pairs and then divide by zero. This is a faulty reduce."""
    total = sum(number for _, number in pairs)
    yield "mean", total // (total - total)


MISTAKES: tuple[tuple[Functions, str], ...] = (
    ({"map": raise_on_poison, "reduce": add_up}, "cannot digest poison"),
    ({"map": yield_rubbish, "reduce": add_up}, ""),
    ({"map": stop_early, "reduce": add_up}, ""),
    ({"map": count_words, "reduce": reduce_badly}, "ZeroDivisionError"),
    ({"map": count_words}, "no reduce function"),
)
"""Functions that fail, and a part of the message that their author must get."""


def mistake(draws: Stream) -> SampleProgram:
    """Generate a job that must fail because of a bug in its own code, with a known message."""
    functions, message = draws.choice(MISTAKES)
    texts = ["some words to read", "and some more", "words and words"]
    texts.insert(draws.randrange(4), "here is poison for you")
    return SampleProgram(functions, tuple(texts), 2, fails=message or " ")


PROGRAMS: Mapping[str, Callable[[Stream], SampleProgram]] = {
    "wordcount": word_count,
    "sort": sort,
    "join": inner_join,
    "foreign": foreign,
    "mistake": mistake,
}
