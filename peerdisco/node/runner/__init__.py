"""Runs tasks on this node, and manages their worker processes, inputs and outputs.

The rest of the node uses this package through `Runner`. Start reading in `runner.py`.
"""

from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.runner import JobServices, Runner
from peerdisco.node.runner.running import Running

__all__ = ["Runner", "Running", "ExecutionConfig", "JobServices"]
