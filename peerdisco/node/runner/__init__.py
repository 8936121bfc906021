"""Running tasks on this node: slots, worker processes, inputs and outputs.

`Runner` is what the node's composition needs; start reading in `runner.py`.
"""

from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.runner import JobServices, Runner
from peerdisco.node.runner.running import Running

__all__ = ["Runner", "Running", "ExecutionConfig", "JobServices"]
