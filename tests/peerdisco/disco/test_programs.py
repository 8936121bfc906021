"""Programs in the style of Disco's examples and tests, changed only where Python 3 demands it."""

import pytest


def test_a_program_counts_words_as_in_disco(disco):
    done = disco("words.py", DISCO_EVENTS="1", DISCO_JOB_OWNER="ada@work")
    words = ["best 1", "it 2", "of 2", "the 2", "times 2", "was 2", "worst 1"]
    assert [
        *words,
        "best=1 best=1 the=2 the=2 times=2 times=2",
        "it=2 it=2 of=2 of=2 was=2 was=2 worst=1 worst=1",
        "(b'a,1', 'left.csv') (b'b,2', 'left.csv') (b'b,3', 'left.csv')",
    ] == done.stdout.splitlines()
    assert "'nonsense'" in done.stderr, "an unknown argument is a warning"
    assert "Job words" not in done.stderr
    assert " map:0 " in done.stderr, "DISCO_EVENTS prints the events"
    headings = [line for line in done.stderr.splitlines() if "@" in line.partition(" ")[0]]
    assert headings
    assert len(set(headings)) == len(headings), "each job is watched once"


@pytest.mark.ci
def test_classes_of_jobs_form_chains(disco):
    assert disco("chains.py").stdout.splitlines() == [
        "[(4, ''), (4, '')]",
        "[(7, ''), (8, '')]",
        "[('a', ['1', 'y']), ('b', ['2', '3', 'x'])]",
        "[(b'b,2\\n', 'left.csv'), (b'b,3\\n', 'left.csv')]",
        "[('hallo', 'map reduce'), ('hello', 'map reduce')]",
        "dead",
    ]


@pytest.mark.ci
def test_tasks_provide_the_environment_that_disco_documents(disco):
    assert disco("insides.py").stdout.splitlines() == [
        "[(b'red:ba1', ''), (b'red:ba2', '')]",
        "[(1, ('11', b'hello', True, 'reduce')), (2, ('22', b'hello', True, 'reduce'))]",
        "['1', '2', 'reduce:1', 'reduce:2'] b'hello' None",
        "[('x', 4)]",
        "[(b'hello', False)]",
        "[('one.txt', 1)] b'1\\n'",
        "[b'1 x 1 1\\n']",
        "[(b'', b'<<ape'), (b'', b'<<cat')]",
    ]


@pytest.mark.ci
def test_custom_worker_classes_control_how_jobs_are_sent_and_run(disco):
    assert disco("tallies.py").stdout.splitlines() == [
        "Tally [('a', 4), ('b', 4), ('red', 'boo')]",
        "[('map', 102)]",
        "[b'X']",
    ]


@pytest.mark.ci
def test_the_config_table_removes_and_restores_nodes_and_sets_slots(disco):
    *done, unknown, slots = disco("table.py").stdout.splitlines()
    assert done == ["True True", "True", "True False", "True True", "True", "True"]
    assert "new is not a node of this cluster; `peerdisco token join`" in unknown
    assert "may have 0 to 1024 slots; got '-1'" in slots


@pytest.mark.ci
def test_pipelines_read_files_of_ddfs(disco):
    counted = [("It", 1), ("best", 1), ("it", 1), ("of", 2), ("the", 2), ("times", 2)]
    counted = [(word.encode(), number) for word, number in [*counted, ("was", 2), ("worst", 1)]]
    lines = [b"It was the best of times\n", b"it was the worst of times\n"]
    unknown = (
        "unknown grouping 'by_chance' of stage 'map': use one of split, group_label, group_node, "
        "group_node_label, group_all"
    )
    assert disco("stages.py").stdout.splitlines() == [
        str(counted),
        str(lines),
        "other 51",
        str([(line, 0) for line in lines]),
        "404",
        unknown,
    ]


@pytest.mark.ci
def test_disco_test_cases_run(disco):
    assert "Ran 2 tests" in disco("-m", "unittest", "cases").stderr
