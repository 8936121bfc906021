"""Serialization of the items of `peerdisco.map` and the calls of an Executor.

Each call must behave as if its function and arguments had been pickled together when the call was
made. Doing that literally would send the same function and the same large arguments again and
again. This package sends them once instead, and performs no I/O itself. It uses these terms:

- A *parcel* is a shared object: a function, class or large value that is pickled separately and
  identified by its content hash. Using a parcel affects only how many bytes are sent.
- A *definition* is a function, a class or a module.
- An *instant* is a period in which none of the user's code runs, so objects cannot change and their
  parcels can be reused without checking. Reading all the items of a list takes one instant, but
  each item of a generator starts a new one.
- A *block* is the unit in which pickled calls are stored, together with a table of their parcels.

For example, take `peerdisco.map(score, ["a", "b"], repeat(weights))` with an 8 MB array:

    parcel F    score, with the globals that it uses     small, so stored in the job pack
    parcel W    weights                                  large, so stored as a blob

    block       table: W -> URL of the blob
                item 0: pickle of (<F>, ("a", <W>), None)
                item 1: pickle of (<F>, ("b", <W>), None)

`Sharer.pinned` first pickles `score` as F. `Sharer.pickled` then pickles item 0, and the pickler
asks `Packer._persistent_id` about each object. The string is small, so it stays in the item. The
array is large, so it is pickled as W, and the item contains only the reference `<W>`. For item 1,
`ValueCache` finds the array by its `id`, so it is not pickled again. Finally, `BlockMaker` puts
both items into a block. `drafts.py` explains the harder case in which arguments overlap.

Each module depends only on the modules listed below it:

    blocks.py       groups calls into blocks, and builds the job pack
    sharing.py      pickles one call (start reading here)
    packing.py      runs the pickler, and decides which objects become parcels
    definitions.py  detects whether a function or class has changed since it was sent
    values.py       caches the parcels of values, and chooses candidates for new parcels
    graphs.py       finds the parts of a cyclic value that refer back to the whole
    drafts.py       records what one pickle contains, so that no object is duplicated
    kinds.py        classifies types, and estimates object sizes
    shared.py       implements `peerdisco.shared`
    parcels.py      defines the format of parcels, on which all releases must agree
    iterables.py    detects whether iterating runs the user's code

`peerdisco/client/items/item_job.py` submits the blocks, and `peerdisco/worker/items/task.py` loads
them and calls the function.
"""
