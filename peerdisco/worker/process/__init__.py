"""The processes that run tasks, and the processes from which they are forked.

Each node has one parent process, and each job has a template process:

    node ── parent ─┬─ template of job A ─┬─ task
                    │                     └─ task
                    └─ library template ─┬─ template of job B ─── task
                                         └─ template of job C ─── task

The parent has loaded only peerdisco. A template is forked from it and loads a job's functions and
their imports; each task is forked from that. Whatever a task does to its process, from the time
zone to threads, ends with it. Start reading in `parent.py`.

A task may start programs: shell commands (`subprocesses.py`), and workers in other languages, for
which it acts as the node (`../foreign/task.py`).
"""
