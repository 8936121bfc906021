"""Planning of the steps that have `parallel=True`.

    read, in groups of small files --divide--> many small tasks --gather--> the following steps

Each arrow is an exchange that keeps the order of the rows. SQL steps and further parallel steps can
share the small tasks. Other Python functions and the query's result receive gathered rows.
"""

from peerdisco.dataset.plan.dividing import LARGE_TASK_ROWS, Divide, Parallel
from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.nodes import Consumers, Node, find_consumers
from peerdisco.dataset.plan.python_steps import BatchFunction, Function, Limit
from peerdisco.dataset.plan.stateful import may_keep_state

GATHERED_BYTES = 64 << 20
"""The size up to which the outputs of small tasks are combined, and so the size of a part."""
GPU_TASK_BATCHES = 16
"""How many batches a task of a GPU step should have, because the GPU idles between two tasks."""
GROUP_BATCHES = 4
GROUP_FILES_MIN = 16
GROUP_FILES_MAX = 256
"""A group of files that are one row each fills this many batches on average, within the limits."""


def get_parallel(node: Node) -> Parallel | None:
    """Return the settings of a step that has `parallel=True`, or None for any other step."""
    return node.step.parallel if isinstance(node.step, Function) else None


def plan_divisions(root: Node) -> dict[Node, Divide]:
    """Return a still unnamed exchange for each parallel step that should run in small tasks."""
    consumers = find_consumers(root)
    limits = (node for node in consumers if isinstance(node.step, Limit) and not node.step.is_final)
    stopped = {node for limit in limits for node in _list_stopped_steps(limit, consumers)}
    divisions = {}
    for node in consumers:
        parallel = get_parallel(node)
        if parallel is None or node in stopped:
            continue
        own = _get_batch_rows(node)
        # With `concurrency`, a task needs enough rows for its calls to overlap.
        calls = node.limits.concurrency if node.limits else 0
        batches = max(calls, -(-_find_later_batch_rows(node, consumers) // own))
        batch_rows = own if parallel.task_rows else own * batches
        divisions[node] = Divide("", None, batch_rows=batch_rows, task_rows=parallel.task_rows)
    return divisions


def is_flat_map(node: Node) -> bool:
    """Return True for a step whose few input rows may become many, such as those of an archive."""
    return isinstance(node.step, Function) and node.step.method == "flat_map"


def choose_group_length(read: Node, consumers: Consumers, *, has_row_per_file: bool) -> int:
    """Return how many small files of a source share a task on average, for a parallel step.

    The result is 0 unless the source's rows reach such a step without a shuffle.
    """
    node = read
    while len(consumers[node]) == 1:
        (node,) = consumers[node]
        step = node.step
        if isinstance(step, Divide):
            files = max(GROUP_BATCHES * step.batch_rows, step.task_rows) if has_row_per_file else 0
            return min(max(files, GROUP_FILES_MIN), GROUP_FILES_MAX)
        if isinstance(step, Limit) or (isinstance(step, Exchange) and step.keys is not None):
            break
    return 0


def _list_stopped_steps(limit: Node, consumers: Consumers) -> list[Node]:
    """Return the steps that a limit stops early, provided that they stay in its task.

    If their rows were divided, each small task would make calls until it had reached the limit.
    """
    assert isinstance(limit.step, Limit)
    steps = []
    (node,) = limit.inputs
    while len(node.inputs) == len(consumers[node]) == 1 and node.step.shuffle_keys(0) is None:
        if node.is_inferring and node is not limit.inputs[0]:  # All earlier rows are needed.
            break
        steps.append(node)
        (node,) = node.inputs
    is_limited_already = isinstance(node.step, Limit) and node.step.count <= limit.step.count
    return [] if is_limited_already else steps


def _get_batch_rows(node: Node) -> int:
    if isinstance(node.step, BatchFunction):
        return node.step.rows or 1
    return (node.limits.batch_size if node.limits else 0) or 1


def _find_later_batch_rows(node: Node, consumers: Consumers) -> int:
    """Return the largest batch size of the parallel steps that receive a step's small tasks.

    Very large batches, such as the default ones, are ignored. They would leave too few tasks.
    """
    rows = 1
    while len(consumers[node]) == 1 and not is_flat_map(node):
        (node,) = consumers[node]
        step = node.step
        if may_keep_state(step) or len(node.inputs) > 1 or step.shuffle_keys(0) is not None:
            break
        if _get_batch_rows(node) <= LARGE_TASK_ROWS:
            rows = max(rows, _get_batch_rows(node))
    return rows
