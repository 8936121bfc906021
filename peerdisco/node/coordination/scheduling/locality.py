"""`Locality`: finds the nodes that hold most of a task's input. This module is pure."""

from collections.abc import Callable, Sequence

from peerdisco.messages import Input
from peerdisco.node.coordination.scheduling.reuse import Reusable
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.task_inputs import list_inputs
from peerdisco.node.coordination.state.tasks import TaskKey


class Locality:
    """Locates the inputs of one job's tasks. `locate` returns the nodes that hold a job input."""

    def __init__(self, locate: Callable[[Input], Sequence[str]], reusable: Reusable | None) -> None:
        self._locate = locate
        self._reusable = reusable
        self._output_bytes: dict[int, dict[int, dict[str, int]]] = {}
        """For each stage and label, how many bytes of output each node holds."""

    def invalidate(self, stage: int) -> None:
        """Forget where a stage's outputs are, because one of its tasks has finished."""
        self._output_bytes.pop(stage, None)

    def find_local_nodes(self, state: JobState, key: TaskKey) -> frozenset[str]:
        """Return the nodes that store much of a task's input.

        A node qualifies if it stores at least half as much as the node with the most. The result is
        empty if no node is better than the others.
        """
        stage = key[0]
        task = state.task(key)
        if self._reusable is not None:
            restoring_nodes = self._reusable.find_nodes(key)
            if restoring_nodes is not None:
                return frozenset(restoring_nodes)
        if state.reads_job_inputs(key):
            bytes_by_node: dict[str, int] = {}
            for task_input in list_inputs(state, key):
                for node in self._locate(task_input):
                    bytes_by_node[node] = bytes_by_node.get(node, 0) + max(1, task_input.size)
        elif task.node:  # The task's inputs were grouped by node.
            first_producer, _ = task.sources[0]
            return frozenset((state.task((stage - 1, first_producer)).holder,))
        elif state.overlaps(stage):
            return frozenset(state.task((stage - 1, number)).holder for number, _ in task.sources)
        elif not state.has_all_inputs(stage) or state.reads_bundles(stage):
            return frozenset()  # Most inputs are still to come, or they are on all nodes.
        else:
            bytes_by_node = self.get_bytes_by_node(state, stage - 1, task.label)
        most = max(bytes_by_node.values(), default=0)
        return frozenset(node for node, size in bytes_by_node.items() if 2 * size >= most)

    def get_bytes_by_node(self, state: JobState, stage: int, label: int) -> dict[str, int]:
        """Return how many bytes of one partition (`label`) of a stage's outputs each node stores.

        The result is cached, because scanning a million outputs would delay the Raft heartbeats.

        For a task that reads all partitions, pass 0. Partition 0 is spread over the nodes in much
        the same way as the others.
        """
        if stage not in self._output_bytes:
            by_label: dict[int, dict[str, int]] = {}
            for task in state.stages[stage].tasks:
                for output in task.outputs:
                    by_node = by_label.setdefault(output.label, {})
                    by_node[task.holder] = by_node.get(task.holder, 0) + (output.size or 1)
            self._output_bytes[stage] = by_label
        return self._output_bytes[stage].get(label, {})
