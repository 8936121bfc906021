"""Implements `peerdisco demo`: a word count on three real daemons, one of which is killed.

The daemons are separate processes that join by token, and the text is stored in DDFS. The job's
coordinator is killed with SIGKILL while map tasks run. Every count is then compared with the result
of counting in a single process.
"""

from peerdisco.demo.story import DemoReport, run_demo

__all__ = ["DemoReport", "run_demo"]
