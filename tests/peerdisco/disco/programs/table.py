"""Takes a node out of the cluster and puts it back in, by Disco's table of nodes."""

from disco.core import Disco, Job, result_iterator
from disco.error import CommError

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
    for wrong in (table + [["new", "4"]], [[first, slots + "0"], table[1]]):
        try:
            disco.config = wrong
        except CommError as error:
            print(error)
