"""The clients of a real cluster, which append to tags, upload blobs and count words.

They use the client library like ordinary programs. All acknowledged data is recorded, then read
back and compared at the end. Every job's counts must be exact.
"""

import os
import random
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from peerdisco.client import (
    DDFS,
    Job,
    JobError,
    NotFound,
    PeerdiscoError,
    TimedOut,
    result_iterator,
)
from peerdisco.client.cluster import Cluster as Rest
from peerdisco.client.results import ResultUrls, records_or_lines
from peerdisco.functions import this_partition
from peerdisco_common.urls import raw_url, tag_url
from peerdisco_sim.rules.histories import AppendHistory
from peerdisco_sim.rules.linearizability import NEVER
from peerdisco_sim.rules.list_append import Append, Read, judge

APPENDERS = 3
COUNTERS = 2
"""The number of clients that run word counts.

The first client alternates between Python functions and a worker in another language. The second
client's tasks leave processes behind, and half of its jobs are nondeterministic.
"""
TAGS = 2
APPENDS_PER_TAG = 60
PAUSE_S = 0.05
LINES = 20_000
WORDS_PER_LINE = 8
VOCABULARY = 500
CHUNK_BYTES = 64 * 1024
PARTITIONS = 3
WAIT_STEP_S = 5.0
EVENTS_SHOWN = 40
BLOB_BYTES, BLOBS_MAX = 200_000, 400
"""The test blobs' size and number; they are too large for the index, so each copy is a file."""
BLOB_PAUSE_S = 0.2
PROCESSES_LOST_MAX = 3
"""How many processes a job may lose. A task that loses more fails as if it had crashed them."""
TASK = "PDSIM_TASK=1"
"""The environment entry that marks the processes that tasks start."""
NAP_S = 0.3
FINISH_S_MAX = 120.0
"""The time limit for a job or a final read after all faults have been reverted."""

type Fail = Callable[[str, str], None]

COUNTER = r"""#!/bin/sh
export LC_ALL=C
exec 3>&1 2>errors

say() { printf '%s %d %s\n' "$1" "${#2}" "$2" >&3; }
ask() { say "$1" "$2"; read -r reply || exit 1; }
fail() { say ERROR "\"$1\""; exit 1; }

ask WORKER "{\"version\":\"1.1\",\"pid\":$$}"
ask TASK '""'
task=$reply
ask INPUT '""'
rest=$reply
while [ "$rest" != "${rest#*file://}" ]; do
    rest=${rest#*file://}
    set -- "$@" "${rest%%\"*}"
done

case $task in
*'"stage":"map"'*)
    awk '{ for (n = 1; n <= NF; n++) counts[$n]++ }
         END { for (word in counts) print word "\t" counts[word] > ("part-" length(word) % 2) }' \
        "$@" /dev/null || fail "awk failed"
    ;;
*)
    awk '{ counts[$1] += $2 }
         END { for (word in counts) print word "\t" counts[word] > "part-0" }' \
        "$@" /dev/null || fail "awk failed"
    ;;
esac
for label in 0 1; do
    [ ! -e "part-$label" ] || ask OUTPUT "[$label,\"part-$label\",0]"
done
say DONE '""'
"""


def count(line: str, _params: object) -> Iterator[tuple[str, int]]:
    """Yield `(word, 1)` for each word of a line. This is the map function."""
    for word in line.split():
        yield word, 1


def add(pairs: Any, _params: object) -> Iterator[tuple[str, int]]:
    """Yield the total count of each word, sorted by word. This is the reduce function."""
    totals: dict[str, int] = {}
    for word, number in pairs:
        totals[word] = totals.get(word, 0) + number
    yield from sorted(totals.items())


def scatter(line: str, _params: object) -> Iterator[tuple[int, str]]:
    """Yield each word under a random key, so that the map's output is nondeterministic."""
    draws = random.Random(os.urandom(8))
    for word in line.split():
        yield draws.randrange(1 << 16), word


def gather(pairs: Any, _params: object) -> Iterator[tuple[str, int]]:
    """Count the words that `scatter` produced, after a delay that depends on the partition.

    Because of the different delays, some partitions are finished when a node dies.
    """
    time.sleep(NAP_S * this_partition())
    yield from Counter(word for _, word in pairs).items()


def be_a_burden(_entries: Any, _params: object) -> None:
    """Print a line, start an orphan process that would outlive the task, and sleep.

    This runs before a map task. The orphan process has its own session.
    """
    print("a task begins")
    subprocess.run(
        ["/bin/sh", "-c", "sleep 600 &"],
        start_new_session=True,
        env={**os.environ, **dict([TASK.split("=")])},
        check=True,
    )
    time.sleep(NAP_S)


class Clients:
    """The client threads of one run on real daemons, and the data that they have stored.

    Args:
        fail: Called with rule and detail of each violation.

    Attributes:
        appends: The number of acknowledged appends.
        reads: The number of reads that got a response.
        unknown: Operations without a response.
        jobs: Jobs that finished with exact counts.
        blobs: The seed of each acknowledged blob's content, by id.
    """

    def __init__(self, rest: Callable[[], Rest], seed: int, fail: Fail) -> None:
        self.appends = self.reads = self.unknown = self.jobs = 0
        self.blobs: dict[str, int] = {}
        self._running: dict[str, int] = {}
        self._rest = rest
        self._seed = seed
        self._fail = fail
        self._histories: dict[str, AppendHistory] = {}
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._guarded, args=(body,), daemon=True)
            for body in (
                *(lambda number=n: self._append(number) for n in range(APPENDERS)),
                *(lambda number=n: self._count_words(number) for n in range(COUNTERS)),
                self._keep_blobs,
            )
        ]

    @property
    def operations(self) -> int:
        """The number of completed tag operations, blobs and jobs."""
        return self.appends + self.reads + len(self.blobs) + self.jobs

    @property
    def running_job(self) -> str:
        """The name of a job that was acknowledged and has not ended; empty when there is none."""
        return next(reversed(list(self._running)), "")

    def may_lose_process(self) -> bool:
        """Return True if one more process may be killed without failing any running job.

        If so, the loss is counted for each running job.
        """
        with self._lock:
            if any(lost >= PROCESSES_LOST_MAX for lost in self._running.values()):
                return False
            for name in self._running:
                self._running[name] += 1
        return True

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Tell all clients to stop, and wait for their current operations."""
        self._stopping.set()
        for thread in self._threads:
            thread.join(FINISH_S_MAX)
            if thread.is_alive():
                self._fail(
                    "too slow",
                    f"a client is not done {FINISH_S_MAX:.0f} s after the recovery phase",
                )

    def judge(self) -> None:
        """Compare the acknowledged data with the stored data."""
        rest = self._rest()
        for name, history in self._histories.items():
            try:
                values = [entry[0] for entry in reversed(_read(rest, name))]
            except PeerdiscoError as error:
                self._fail("tag unreadable", f"{name}: {error}")
                continue
            for wrong in judge(history.appends, history.reads, values):
                self._fail("tag history", f"{name}: {wrong}")
        for blob in self.blobs:
            try:
                self._compare(rest, blob)
            except PeerdiscoError as error:
                self._fail("blob lost", f"{blob}: {error}")

    # -- what each thread does ---------------------------------------------------------------

    def _guarded(self, body: Callable[[], None]) -> None:
        try:
            body()
        except Exception as error:
            self._fail("client", f"{type(error).__name__}: {error}")

    def _append(self, number: int) -> None:
        rest = self._rest()
        draws = random.Random(f"{self._seed}/appender/{number}")
        turn = 0
        while not self._stopping.is_set():
            turn += 1
            name = f"real:list-{turn // APPENDS_PER_TAG}-{draws.randrange(TAGS)}"
            self._one_operation(rest, name, raw_url(f"{number}-{turn}"), draws.random() < 0.3)
            self._stopping.wait(PAUSE_S)

    def _one_operation(self, rest: Rest, name: str, value: str, is_read: bool) -> None:
        with self._lock:
            history = self._histories.setdefault(name, AppendHistory())
        began = time.monotonic()
        try:
            tag = None if is_read else rest.append(name, [[value]])
            urls = _read(rest, name) if tag is None else tag.urls
        except PeerdiscoError:
            with self._lock:
                self.unknown += 1
                if not is_read:
                    history.appends.append(Append(began, NEVER, (value,)))
            return
        ended = time.monotonic()
        seen = tuple(entry[0] for entry in reversed(urls))
        with self._lock:
            if tag is None:
                history.reads.append(Read(began, ended, seen))
            else:
                # The response omits a list that is long or could not be read just then.
                has_list = 0 < tag.entries == len(tag.urls)
                append = Append(began, ended, (value,), seen=seen if has_list else None)
                history.appends.append(append)
            self.reads += is_read
            self.appends += not is_read

    def _keep_blobs(self) -> None:
        rest = self._rest()
        draws = random.Random(f"{self._seed}/blobs")
        while not self._stopping.is_set():
            try:
                if len(self.blobs) < BLOBS_MAX:
                    number = draws.randrange(1 << 40)
                    self.blobs[rest.put_blob(self._content(number)).id] = number
                if self.blobs:
                    self._compare(rest, draws.choice(list(self.blobs)))
                    with self._lock:
                        self.reads += 1
            except PeerdiscoError:
                with self._lock:
                    self.unknown += 1
            self._stopping.wait(BLOB_PAUSE_S)

    def _compare(self, rest: Rest, blob: str) -> None:
        """Read a blob, which must be unchanged. Raises PeerdiscoError when no node has it."""
        with rest.open_blob(blob) as file:
            if file.read() != self._content(self.blobs[blob]):
                self._fail("wrong bytes", blob)

    def _content(self, number: int) -> bytes:
        return random.Random(f"{self._seed}/blob/{number}").randbytes(BLOB_BYTES)

    def _count_words(self, number: int) -> None:
        rest = self._rest()
        turn = 0
        while not self._stopping.is_set():
            turn += 1
            draws = random.Random(f"{self._seed}/text/{number}/{turn}")
            text = _text(draws)
            is_foreign = number == 0 and turn % 2 > 0
            try:
                tag = _chunk(rest, f"real:text-{number}-{turn}", text)
                job = (
                    submit_foreign(rest, tag)
                    if is_foreign
                    else _submit(rest, tag, is_burden=number > 0, scatters=turn % 2 > 0)
                )
            except PeerdiscoError:
                self.unknown += 1
                continue
            with self._lock:
                self._running[job.name] = 0
            self._follow(job, text, foreign_counts if is_foreign else _counts)
            with self._lock:
                self._running.pop(job.name)

    def _follow(self, job: Job, text: str, read: Callable[[ResultUrls], Counter[str]]) -> None:
        """Wait for a job and check its result. The time limit starts when the fault phase ends."""
        deadline: float | None = None
        while True:
            if self._stopping.is_set() and deadline is None:
                deadline = time.monotonic() + FINISH_S_MAX
            try:
                urls = job.wait(timeout=WAIT_STEP_S, show=False)
            except TimedOut:
                pass
            except JobError as error:
                self._fail("job died", f"{error}\n{_last_events(job)}")
                return
            except PeerdiscoError as error:
                if deadline is not None and time.monotonic() > deadline:
                    self._fail("job lost", f"{job.name}: {error}")
                    return
                self._stopping.wait(PAUSE_S)
            else:
                self._judge_results(job.name, partial(read, urls), Counter(text.split()))
                return
            if deadline is not None and time.monotonic() > deadline:
                self._fail("job never ends", f"{job.name}: {job.status().state}")
                return

    def _judge_results(
        self, job: str, read: Callable[[], Counter[str]], truth: Counter[str]
    ) -> None:
        """Check the word counts in a finished job's results.

        Faults may delay reading the results, but must not destroy them.
        """
        while True:
            is_healed = self._stopping.is_set()
            try:
                counts = read()
                break
            except PeerdiscoError as error:
                if is_healed or isinstance(error, NotFound):
                    self._fail("result not there", f"{job}: {error}")
                    return
            self._stopping.wait(PAUSE_S)
        if counts != truth:
            self._fail("wrong result", f"{job}: {counts.total()} words")
        with self._lock:
            self.jobs += 1


def _read(rest: Rest, name: str) -> tuple[tuple[str, ...], ...]:
    """Return a tag's entries, or () if the tag does not exist yet."""
    try:
        return rest.tag(name).urls
    except NotFound:
        return ()


def _text(draws: random.Random) -> str:
    words = [f"word{number}" for number in range(VOCABULARY)]
    lines = (" ".join(draws.choices(words, k=WORDS_PER_LINE)) for _ in range(LINES))
    return "".join(f"{line}\n" for line in lines)


def _chunk(rest: Rest, tag: str, text: str) -> str:
    with tempfile.TemporaryDirectory(prefix="pdsim-text-") as directory:
        path = Path(directory, "text")
        path.write_text(text)
        DDFS(rest).chunk(tag, [path], chunk_size=CHUNK_BYTES)
    return tag


def _submit(rest: Rest, tag: str, *, is_burden: bool, scatters: bool) -> Job:
    return Job("count", peer=rest).run(
        input=[tag_url(tag)],
        map=scatter if scatters else count,
        reduce=gather if scatters else add,
        partitions=2 * PARTITIONS if scatters else PARTITIONS,
        map_init=be_a_burden if is_burden else None,
    )


def _last_events(job: Job) -> str:
    try:
        events = [event for _, event in job.events()]
    except PeerdiscoError as error:
        return f"its events cannot be read: {error}"
    return "\n".join(f"    {at:.2f} {node} {text}" for at, node, text in events[-EVENTS_SHOWN:])


def _counts(urls: ResultUrls) -> Counter[str]:
    counts = Counter[str]()
    for word, number in result_iterator(urls):
        counts[word] += number
    return counts


def submit_foreign(rest: Rest, tag: str) -> Job:
    """Submit a job that counts the words in a tag, using a shell script as its worker.

    Any of its processes may be killed, so it runs one program at a time and checks its exit code: a
    pipeline would mistake the death of its first program for the end of the text.
    """
    with tempfile.TemporaryDirectory(prefix="pdsim-worker-") as directory:
        program = Path(directory, "counter.sh")
        program.write_text(COUNTER)
        return Job("foreign", peer=rest).run_worker(program, input=[tag_url(tag)])


def foreign_counts(urls: ResultUrls) -> Counter[str]:
    """Read the word counts from the results of a `submit_foreign` job."""
    lines = (line.split() for line in result_iterator(urls, reader=records_or_lines))
    return Counter({word: int(number) for word, number in lines})
