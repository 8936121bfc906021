"""Takes a node out of the cluster, puts it back in and sets slots, by Disco's table of nodes."""

import os
import tempfile
import time

from disco.core import Disco, Job, result_iterator
from disco.error import CommError


def meet(entry, params):
    """Ends only when all tasks run at the same time."""
    folder, count = params
    open(os.path.join(folder, entry), "w").close()
    while len(os.listdir(folder)) < count:
        time.sleep(0.02)
    yield this_host(), 1


if __name__ == "__main__":
    disco = Disco()
    table = disco.config
    [first, slots], [second, _] = table
    disco.config = table[:1]
    print(disco.config == table[:1], disco.nodeinfo()[second]["blacklisted"])
    job = Job().run(
        input=["raw://%d" % number for number in range(8)],
        map=lambda e, params: [(this_host(), 1)],
    )
    print({host for host, _ in result_iterator(job.wait())} == {first})
    disco.config = table
    print(disco.config == table, disco.nodeinfo()[second]["blacklisted"])
    more = int(slots) + 1
    disco.config = other = [[first, "0"], [second, str(more)]]
    print(disco.config == other, disco.nodeinfo()[second]["max_workers"] == more)
    with tempfile.TemporaryDirectory() as folder:
        inputs = ["raw://%d" % number for number in range(more)]
        job = Job().run(input=inputs, map=meet, params=(folder, more))
        print({host for host, _ in result_iterator(job.wait(timeout=30))} == {second})
    disco.config = table
    print(disco.config == table)
    for wrong in (table + [["new", "4"]], [[first, "-1"], table[1]]):
        try:
            disco.config = wrong
        except CommError as error:
            print(error)
