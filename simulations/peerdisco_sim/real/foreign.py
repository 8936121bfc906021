"""A worker in plain shell, whose jobs count words under the faults of a real cluster.

Any of its processes may be killed, so it runs one program at a time and looks at its exit code: a
pipeline would take the death of its first program for the end of the text.
"""

from __future__ import annotations

import tempfile
from collections import Counter
from pathlib import Path

from peerdisco.client import Job, result_iterator
from peerdisco.client.cluster import Cluster as Rest
from peerdisco.client.results import ResultUrls, records_or_lines
from peerdisco_common.urls import tag_url

COUNTER = r"""#!/bin/sh
export LC_ALL=C
exec 3>&1 2>errors

say() { printf '%s %d %s\n' "$1" "${#2}" "$2" >&3; }
ask() { say "$1" "$2"; read -r reply || exit 1; }
fail() { say ERROR "\"$1\""; exit 1; }

ask WORKER "{\"version\":\"1.1\",\"pid\":$$}"
ask TASK '""'
task=$reply
ask INPUT '""'
rest=$reply
while [ "$rest" != "${rest#*file://}" ]; do
    rest=${rest#*file://}
    set -- "$@" "${rest%%\"*}"
done

case $task in
*'"stage":"map"'*)
    awk '{ for (n = 1; n <= NF; n++) counts[$n]++ }
         END { for (word in counts) print word "\t" counts[word] > ("part-" length(word) % 2) }' \
        "$@" /dev/null || fail "awk failed"
    ;;
*)
    awk '{ counts[$1] += $2 }
         END { for (word in counts) print word "\t" counts[word] > "part-0" }' \
        "$@" /dev/null || fail "awk failed"
    ;;
esac
for label in 0 1; do
    [ ! -e "part-$label" ] || ask OUTPUT "[$label,\"part-$label\",0]"
done
say DONE '""'
"""


def submit_foreign(rest: Rest, tag: str) -> Job:
    """Count the words of a tag with a worker that is no Python."""
    with tempfile.TemporaryDirectory(prefix="pdsim-worker-") as directory:
        program = Path(directory, "counter.sh")
        program.write_text(COUNTER)
        return Job("foreign", peer=rest).run_worker(program, input=[tag_url(tag)])


def foreign_counts(urls: ResultUrls) -> Counter[str]:
    """What it counted."""
    lines = (line.split() for line in result_iterator(urls, reader=records_or_lines))
    return Counter({word: int(number) for word, number in lines})
