"""How the items of `peerdisco.map` and the calls of an Executor are pickled. No I/O happens here.

The rule: a call loads as if from one pickle, made when the call was made. To send less, functions,
classes and large or recurring values become *parcels*, which many calls refer to. Whether a value
becomes one affects only how much is sent. Each file uses only those below it:

    blocks.py       puts calls into blocks, and makes the job's pack
    sharing.py      pickles one call; start here
    packing.py      runs the pickler, and makes parcels of what it meets
    definitions.py  whether a function or a class has changed since its parcel was made
    values.py       which values have a parcel, and which are worth trying
    graphs.py       which parts of a cyclic value lead back to all of it
    drafts.py       what one pickle contains and refers to; it keeps each object single
    kinds.py        what a type says about its objects
    shared.py       `peerdisco.shared`
    parcels.py      the format of parcels and references, which all releases must agree on
    iterables.py    whether an iterable runs code of the program

Next: `peerdisco/worker/items/task.py`, which calls the function, and
`peerdisco/client/items/item_job.py`.
"""
