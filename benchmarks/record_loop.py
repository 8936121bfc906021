"""Measures the record loop's MB/s per core, with the README's word count and without a cluster.

    make bench NAME=record_loop ARGS="--megabytes 20 --maps 4 --partitions 4 [FILE...]"

Without files, the input is the source of this interpreter's standard library. The benchmark calls
the worker's `Service` as a node does, and measures the CPU time of this process. The last line of
output is a JSON object.
"""

import argparse
import json
import sysconfig
import tempfile
import time
from collections import Counter
from pathlib import Path

from msgspec.structs import replace

from peerdisco import jobpack
from peerdisco.dataflow import read_records
from peerdisco.messages import JobSpec
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import Assignment, Failed, Finished, Output
from peerdisco.spec.shuffle.output_index import DATA, INDEX, IndexEntry, count_of, entry_at
from peerdisco.worker.local_files import LocalFiles
from peerdisco.worker.messages import (
    Completed,
    Extent,
    InputKind,
    LocalInput,
    RunTask,
    Stream,
    decode_response,
    encode,
)
from peerdisco.worker.service import Service

MEMORY_BYTES_MAX = 256 << 20


def map(line, params):  # type: ignore[no-untyped-def]  # noqa: A001 - the README's program, as users write it
    for word in line.split():
        yield word, 1


def reduce(iter, params):  # type: ignore[no-untyped-def]  # noqa: A002 - the README's program, as users write it
    from peerdisco.util import kvgroup

    for word, counts in kvgroup(sorted(iter)):
        yield word, sum(counts)


def gather_text(files: list[str], size: int) -> bytes:
    """Concatenate the files, repeatedly if necessary, until there are `size` bytes or more."""
    sources = [Path(name) for name in files]
    if not sources:
        sources = sorted(Path(sysconfig.get_paths()["stdlib"]).rglob("*.py"))
    text = bytearray()
    while len(text) < size:
        for source in sources:
            text += source.read_bytes()
            if len(text) >= size:
                break
    return bytes(text)


def split_at_lines(text: bytes, parts: int) -> list[bytes]:
    """Split the text at line ends into `parts` pieces of about equal size."""
    pieces = []
    start = 0
    for number in range(1, parts + 1):
        end = text.find(b"\n", len(text) * number // parts - 1) + 1 or len(text)
        pieces.append(text[start:end])
        start = end
    return pieces


def run(service: Service, task: RunTask) -> Finished:
    *_, last = service.handle(encode(task))
    response = decode_response(last)
    assert isinstance(response, Completed)
    if isinstance(response.outcome, Failed):
        raise SystemExit(response.outcome.error.traceback or response.outcome.error.message)
    return response.outcome


def build_task(stage: str, number: int, inputs: list[LocalInput], partitions: int) -> RunTask:
    final = stage == "reduce"
    assignment = Assignment(
        job="bench",
        pack="pack",
        stage=0,
        stage_name=stage,
        task=number,
        attempt=number,
        label=number,
        inputs=(),
        partitions=partitions,
        final=final,
        indexed=not final,
    )
    return RunTask(assignment, "pack", tuple(inputs), f"{stage}-{number}", MEMORY_BYTES_MAX)


def build_reduce_task(
    label: int, outputs: list[tuple[int, IndexEntry]], partitions: int
) -> RunTask:
    """Build a reduce task whose inputs are all local files with map outputs.

    `outputs` pairs each map task's number with the index entry of its output.
    """
    inputs = []
    streams = []
    for stream, (number, entry) in enumerate(outputs, 1):
        path = f"map-{number}/{DATA}"
        streams.append(Stream(stream, entry.size, (Extent(path, entry.offset, entry.size),)))
        local = LocalInput(path, InputKind.RECORDS, f"output-{stream}", size=entry.size)
        inputs.append(replace(local, stream=stream, checksum=entry.checksum))
    return replace(build_task("reduce", label, inputs, partitions), streams=tuple(streams))


def measure(root: Path, text: bytes, maps: int, partitions: int) -> dict[str, float]:
    stages = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))
    spec = JobSpec(
        name="bench",
        owner="bench",
        stages=stages,
        inputs=(),
        partitions=partitions,
        python=jobpack.PYTHON,
    )
    (root / "pack").write_bytes(jobpack.build(spec, {"map": map, "reduce": reduce}))
    inputs = []
    for number, piece in enumerate(split_at_lines(text, maps)):
        (root / f"input-{number}").write_bytes(piece)
        inputs.append(LocalInput(f"file:{number}", InputKind.LINES, f"input-{number}"))
    service = Service(LocalFiles(root))

    start = time.process_time()
    by_label: dict[int, list[tuple[int, IndexEntry]]] = {}
    shuffled = 0
    for number, local in enumerate(inputs):
        run(service, build_task("map", number, [local], partitions))
        index = (root / f"map-{number}" / INDEX).read_bytes()
        for position in range(count_of(index)):
            entry = entry_at(index, position)
            by_label.setdefault(entry.label, []).append((number, entry))
            shuffled += entry.size
    mapped = time.process_time()
    results: list[Output] = []
    for label in sorted(by_label):
        results += run(service, build_reduce_task(label, by_label[label], partitions)).outputs
    end = time.process_time()

    counts: dict[str, int] = {}
    for output in results:
        with (root / output.url).open("rb") as file:
            counts.update(read_records(file))
    exact = counts == Counter(text.decode("utf-8", "replace").split())
    return {
        "map_cpu_s": round(mapped - start, 2),
        "reduce_cpu_s": round(end - mapped, 2),
        "mb_s_per_core": round(len(text) / 1e6 / (end - start), 1),
        "shuffle_mb": round(shuffled / 1e6, 2),
        "exact": exact,
    }


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("files", nargs="*", help="text files, which are repeated as needed")
    parser.add_argument("--megabytes", type=int, default=20, help="size of the input")
    parser.add_argument("--maps", type=int, default=4, help="number of map tasks")
    parser.add_argument("--partitions", type=int, default=4, help="number of reduce tasks")
    parser.add_argument("--rounds", type=int, default=3, help="repetitions; the best is reported")
    arguments = parser.parse_args()
    text = gather_text(arguments.files, arguments.megabytes * 1_000_000)
    rounds = []
    for _ in range(arguments.rounds):
        with tempfile.TemporaryDirectory() as root:
            figures = measure(Path(root), text, arguments.maps, arguments.partitions)
        print(figures)
        rounds.append(figures)
    best = max(rounds, key=lambda figures: figures["mb_s_per_core"])
    print(json.dumps({"megabytes": round(len(text) / 1e6, 1), "words": len(text.split()), **best}))


if __name__ == "__main__":
    main()
