"""The worker for MapReduce jobs, and the names that Disco injected into their functions."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from peerdisco import functions
from peerdisco.disco import worker
from peerdisco.disco.opening import open_input
from peerdisco.disco.task import Task, put, this_master
from peerdisco.disco.util import data_err, err, msg
from peerdisco.disco.worker import Params
from peerdisco.disco.worker.classic import func
from peerdisco.disco.worker.classic.func import *  # noqa: F403 - as in Disco
from peerdisco.functions import get, this_host, this_name, this_partition
from peerdisco.util import takes_out
from peerdisco.worker.returned import USE_OUT, WITH_OUT, check_has_run
from peerdisco.worker.streams import apply_streams

DEFAULTS = {
    "map_init": func.init,
    "map_reader": None,
    "map_input_stream": (func.map_input_stream,),
    "map_output_stream": (func.map_output_stream, func.disco_output_stream),
    "combiner": None,
    "partition": func.default_partition,
    "reduce_init": func.init,
    "reduce_reader": func.chain_reader,
    "reduce_input_stream": (func.reduce_input_stream,),
    "reduce_output_stream": (func.reduce_output_stream, func.disco_output_stream),
    "sort": False,
    "sort_buffer_size": "10%",
    "status_interval": 0,
}


class Worker(worker.Worker):
    """The default worker for MapReduce jobs. Subclasses may override `map` and `reduce`."""

    def defaults(self) -> dict[str, Any]:
        """Return the default parameters of a MapReduce job."""
        return {**super().defaults(), **DEFAULTS, "params": Params(), "ext_params": {}}

    def run(self, task: Any, job: Any, **jobargs: Any) -> None:
        """Load the job's parameters, and then call `map` or `reduce` according to the stage."""
        for key in self:
            self[key] = self.getitem(key, job, jobargs)
        getattr(self, task.stage)(task, self["params"])

    def map(self, task: Any, params: Any) -> None:
        """Apply the map function to each entry, then partition, combine and write the pairs."""
        entries = iter(self.input(task, open=self.opener("map", "in", params)))
        self["map_init"](entries, params)
        combiner = self["combiner"]
        buffers = defaultdict[int, dict[Any, Any]](dict)
        for entry in entries:
            for key, value in self["map"](entry, params) or ():
                partitions = self["partitions"]
                label = int(self["partition"](key, partitions, params)) if partitions else 0
                if combiner is None:
                    self.output(task, label).add(key, value)
                    continue
                for record in combiner(key, value, buffers[label], False, params) or ():
                    self.output(task, label).add(*record)
        for label, buffer in buffers.items():
            for record in combiner(None, None, buffer, True, params) or ():
                self.output(task, label).add(*record)

    def reduce(self, task: Any, params: Any) -> None:
        """Apply the job's reduce function to the task's input, and write the resulting records."""
        entries = iter(self.input(task, open=self.opener("reduce", "in", params)))
        self["reduce_init"](entries, params)
        output = self.output(task, None)
        if takes_out(self["reduce"]):
            check_has_run(WITH_OUT, self["reduce"](entries, output, params), USE_OUT)
            return
        for record in self["reduce"](entries, params) or ():
            output.add(*record)

    def opener(self, stage: str, direction: str, params: Any) -> Callable[[str], Iterable[Any]]:
        """Return a function that opens a URL with the stage's input streams and reader.

        Raises ValueError unless `direction` is "in".
        """
        if direction != "in":
            raise ValueError(
                "only inputs can be opened this way: to write results, use the task's `output`"
            )

        def open_entries(url: str) -> Iterator[Any]:
            streams = (*self[f"{stage}_input_stream"], self[f"{stage}_reader"])
            with open_input(url) as file:
                yield from apply_streams(streams, file, getattr(file, "size", 0), url, params)

        return open_entries


def this_inputs() -> list[str]:
    """Return a name or URL for opening each input of the running task, with one entry per chunk."""
    names = functions.this_inputs()
    return names if len(names) == len(Task.inputs) else list(Task.inputs)


__all__ = [
    "Worker",
    "Params",
    "Task",
    "data_err",
    "err",
    "get",
    "msg",
    "put",
    "this_host",
    "this_inputs",
    "this_master",
    "this_name",
    "this_partition",
]
