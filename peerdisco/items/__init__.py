"""How the items of `peerdisco.map` and the calls of an Executor are pickled. No I/O happens here.

`blocks.py` puts items into blocks, and makes the job's pack. `sharing.py` pickles one item, and
decides what others may share, which `splitting.py` takes out; `parcels.py` has the format of such a
value, and `shared.py` one that the program names. Next: `peerdisco/worker/items/task.py`, which
calls the function, and `peerdisco/client/items/item_job.py`.
"""
