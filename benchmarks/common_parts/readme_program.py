"""The map and reduce functions of the README's word count, copied unchanged."""


def map(line, params):  # noqa: A001
    for word in line.split():
        yield word, 1


def reduce(iter, params):  # noqa: A002
    from peerdisco.util import kvgroup

    for word, counts in kvgroup(sorted(iter)):
        yield word, sum(counts)
