"""The ways in which files reach a job, so that a test can send the same bytes through each.

The rule of this folder: neither the size of an input, nor its name, nor the way it arrives, nor the
number of tasks changes a result. What the result should be is decided by somebody else's code,
which reads the whole file.

    outcome = site.run("chunked", [("a.txt", b"one\\ntwo\\n")], split_bytes=1, map=itself)
"""

import re
import shutil
import threading
import warnings
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from unittest.mock import patch
from urllib.parse import quote

from hypothesis import strategies as st

from peerdisco import DDFS, Command, Job
from peerdisco.client import Cluster
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.dataflow.errors import BadRecord, BadRow, CorruptRecords, NoText, UnreadableKind
from peerdisco.errors import PeerdiscoError
from peerdisco.functions import arrow_reader, parquet_reader
from tests.differential.functions import carry, carry_table, unpacked

HOST = "127.0.0.1"
TIMEOUT_S = 60
UNSPLIT = 1 << 20
"""A `split_bytes` above the size of all inputs."""
WARNING = re.compile(r"(?:^WARNING|UserWarning): (.*)")
"""A warning among the events: that of a node, or one that a task has printed."""
REFUSALS = (PeerdiscoError, BadRecord, BadRow, CorruptRecords, NoText, UnreadableKind)
"""Inline jobs raise the errors of their readers as they are."""


@dataclass
class Outcome:
    """What a user gets.

    Attributes:
        records: The results; None after a refusal.
        refusal: The message of the error; empty if there was none.
        warnings: Those in the program and those among the events of its jobs.
        tasks: How many tasks have read the files.
    """

    records: object = None
    refusal: str = ""
    warnings: list[str] = field(default_factory=list)
    tasks: int = 0


class Site:
    """A node, a folder and a web server of that folder."""

    def __init__(self, cluster, folder, web):
        self.cluster, self.folder, self.web = cluster, folder, web
        self._numbers = count()

    def run(self, entrance, files, *, split_bytes=UNSPLIT, collect=list, chunk=None, **arguments):
        """Run a job on files that arrive through an entrance.

        Args:
            entrance: A name in ENTRANCES.
            files: Pairs of a name, which may have folders, and bytes.
            split_bytes: The size of the parts, wherever files are split.
            collect: Makes the outcome's records of `job.result()`.
            chunk: More arguments of `DDFS.chunk`, for the entrance that uses it.
            arguments: Of `Job.run`.
        """
        outcome = Outcome()
        with ExitStack() as stack:
            trial = Trial(self, f"trial-{next(self._numbers)}", stack, split_bytes, chunk or {})
            trial.write(files)
            caught = stack.enter_context(warnings.catch_warnings(record=True))
            warnings.simplefilter("always", UserWarning)
            for name in ("CHUNK_BYTES", "CHUNK_BYTES_MIN"):
                stack.enter_context(patch(f"peerdisco.client.storage.chunks.{name}", split_bytes))
            try:
                job = ENTRANCES[entrance](trial, arguments)
                job.wait(timeout=TIMEOUT_S)
                outcome.records = collect(job.result())
                outcome.tasks = trial.jobs[0].status().stages[0].done
            except TimeoutError:
                raise  # also a PeerdiscoError, but no refusal
            except REFUSALS as error:
                outcome.refusal = str(error)
            events = [text for job in trial.jobs for _, (_, _, text) in job.events()]
            outcome.warnings = [str(one.message) for one in caught] + [
                found[1] for text in events if (found := WARNING.search(text))
            ]
        return outcome


class Trial:
    """The files, jobs and tag of one run; `stack` removes them."""

    def __init__(self, site, name, stack, split_bytes, chunk):
        self.site, self.name, self.stack = site, name, stack
        self.split_bytes, self.chunk = split_bytes, chunk
        self.paths, self.jobs = [], []

    def write(self, files):
        folder = self.site.folder / self.name
        folder.mkdir()
        self.stack.callback(shutil.rmtree, folder)
        for name, content in files:
            path = folder / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            self.paths.append(path)

    def submit(self, inputs, arguments):
        job = Job(self.name, self.site.cluster).run(input=inputs, **arguments)
        self.jobs.append(job)
        self.stack.callback(job.purge)
        return job

    def store(self, method, **arguments):
        """Put the files into a tag with a method of DDFS; the inputs of a job that reads it."""
        ddfs = DDFS(self.site.cluster)
        method(ddfs, self.name, self.paths, **arguments)
        self.stack.callback(ddfs.delete, self.name)
        return [f"tag://{self.name}"]


def sent(trial, arguments):
    return trial.submit(trial.paths, arguments)


def inline(trial, arguments):
    return trial.submit(trial.paths, arguments | {"runner": "inline"})


def on_the_node(trial, arguments):
    return trial.submit([path.as_uri() for path in trial.paths], arguments)


def over_http(trial, arguments):
    names = [path.relative_to(trial.site.folder).as_posix() for path in trial.paths]
    return trial.submit([f"{trial.site.web}/{quote(name)}" for name in names], arguments)


def by_fsspec(trial, arguments):
    return trial.submit([f"local://{path}" for path in trial.paths], arguments)


def pushed(trial, arguments):
    return trial.submit(trial.store(DDFS.push), arguments)


def chunked(trial, arguments):
    """The encoding is given to `chunk`, which stores UTF-8."""
    arguments, options = dict(arguments), {"chunk_size": trial.split_bytes}
    if arguments.get("encoding") != "bytes":
        options["encoding"] = arguments.pop("encoding", None)
    return trial.submit(trial.store(DDFS.chunk, **options | trial.chunk), arguments)


def as_results(trial, arguments, *, temporary):
    """An earlier job reads the files, and the map gets the entries from its results."""
    later = dict(arguments)
    earlier = {name: later.pop(name) for name in ("map_reader", "encoding") if name in later}
    reader = earlier.get("map_reader")
    if getattr(reader, "func", reader) in (arrow_reader, parquet_reader):
        earlier["map"], later["map_reader"] = carry_table, arrow_reader
    elif isinstance(later["map"], Command):
        earlier["map"] = Command("cat")
        later["encoding"] = "bytes"  # the text has been converted once already
    else:
        earlier["map"], later["map"] = carry, partial(unpacked, later["map"])
    results = sent(trial, earlier | {"temporary": temporary}).wait(timeout=TIMEOUT_S)
    return trial.submit(results, later)


ENTRANCES = {
    "inline": inline,
    "sent": sent,
    "chunked": chunked,
    "file": on_the_node,
    "http": over_http,
    "fsspec": by_fsspec,
    "pushed": pushed,
    "stored": partial(as_results, temporary=False),
    "temporary": partial(as_results, temporary=True),
}
SPLITTING = ("inline", "sent", "chunked", "stored", "temporary")
"""The entrances that split texts."""

entrances = st.sampled_from([*ENTRANCES, "inline", "inline", "inline", "chunked"])
"""Most faults are where files are split, and inline jobs are the fastest."""
split_sizes = st.sampled_from([1, 7, 20, 64, 300, UNSPLIT])
partition_counts = st.sampled_from([1, 2, 3, 7])
_stems = st.sampled_from(["a", "part-00000", "two words", "Zürich", "50%25", "a+b&c=d", "x.y#1"])


@st.composite
def named(draw, contents, endings=("",)):
    """Files with these contents, under different names with one of the endings."""
    stems = draw(st.lists(_stems, min_size=len(contents), max_size=len(contents), unique=True))
    return [
        (stem + draw(st.sampled_from(endings)), content)
        for stem, content in zip(stems, contents, strict=True)
    ]


@contextmanager
def site_of(node, folder):
    """The site of a WholeNode."""
    session = Session(parse_target(node.address))
    with ThreadingHTTPServer((HOST, 0), partial(_Quiet, directory=folder)) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield Site(Cluster(session), folder, f"http://{HOST}:{server.server_port}")
        finally:
            session.close()
            server.shutdown()
            thread.join()


class _Quiet(SimpleHTTPRequestHandler):
    def log_message(self, *_):
        """Requests are of no interest."""
