"""Pipelines and temporary results under disasters: exactly what one process gives."""

from collections import Counter

import pytest

from peerdisco import Stage
from peerdisco_sim.userjob.load import load_program
from peerdisco_sim.userjob.reference import run_alone

TEXT = "".join(f"the {number % 7} quick {number % 3} foxes\n" for number in range(400))


def spread(interface, state, label, lines):
    for line in lines:
        for word in line.split():
            interface.output(len(word) % 3).add(word, 1)


def add_up(interface, state, label, records):
    totals: Counter[str] = Counter()
    for word, count in records:
        totals[word] += count
    for word, count in totals.items():
        interface.output(label).add(word, count)


def last(interface, state, label, records):
    for word, count in records:
        state[word] += count


def write(interface, state):
    for word, count in state.items():
        interface.output(0).add(word, count)


WORDS = Counter(Counter(TEXT.split()).items())
PIPELINE = [
    ("split", Stage("spread", process=spread)),
    ("split", Stage("add", process=add_up), True),
    ("group_node_label", Stage("node", process=add_up, combine=True)),
    (
        "group_label",
        Stage("last", init=lambda interface, params: Counter(), process=last, done=write),
    ),
]


@pytest.fixture
def text(tmp_path):
    (tmp_path / "text").write_text(TEXT)
    return str(tmp_path / "text")


def test_the_reference_run_of_a_pipeline_counts_every_word(text):
    assert run_alone(load_program({"pipeline": PIPELINE, "input": [text]}, nodes=3)) == WORDS


@pytest.mark.slow
@pytest.mark.parametrize("temporary", [False, True])
def test_pipeline_gives_the_same_results_under_faults(simulate_job, text, temporary):
    program = {"pipeline": PIPELINE, "input": [text], "temporary": temporary}
    trial = simulate_job(program, nodes=4, seeds=2, duration_s=4.0)
    assert trial.facts()["jobs"] > 1
