"""The query planner, which turns a dataset's steps into job stages on the client.

The modules of this folder define the steps, and the plan that they form (`nodes.py`). Job packs
pickle the steps by the names of their modules, so those modules cannot move into a subfolder.

- `checks/` refuses queries that would return wrong rows.
- `rules/` rewrites a plan into a cheaper one.
- `stages/` converts the rewritten plan to the stages of a job.
"""
