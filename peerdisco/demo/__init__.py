"""`peerdisco demo`: the main job on three real daemons, one of which is killed in the middle.

Nothing is faked: separate processes joined by token, real text in DDFS, SIGKILL of the job's
coordinator while maps run, and every count compared with a plain count.
"""

from peerdisco.demo.story import DemoReport, run_demo

__all__ = ["DemoReport", "run_demo"]
