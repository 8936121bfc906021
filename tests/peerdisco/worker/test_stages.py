"""What the functions of a pipeline's stage get, and what becomes of what they write."""

from collections import Counter

import msgspec
import pytest

from peerdisco.functions import this_inputs
from peerdisco.messages import Input
from peerdisco.worker.messages import InputsArrived

pytestmark = pytest.mark.ci

TEXT = "the cat and the dog\nand the bird\n"


def stage(**functions):
    return {"stages": {"step": functions}}


def by_length(interface, state, label, lines):
    for line in lines:
        for word in line.split():
            interface.output(len(word)).add(word, 1)


def run(bench, functions, inputs, labels=(), later=(), name="step", **options):
    request = bench.request(bench.pack(functions), name, inputs, **options)
    given = tuple(Input((), label) for label in labels)
    missing = (1,) if later else ()
    assignment = msgspec.structs.replace(request.assignment, inputs=given, missing=missing)
    return bench.run(msgspec.structs.replace(request, assignment=assignment), later)


def test_a_task_writes_to_as_many_labels_as_it_likes(bench):
    outcome = run(bench, stage(process=by_length), [bench.text(TEXT)])
    written = {output.label: Counter(bench.read(output)) for output in outcome.outputs}
    assert {3: Counter({("the", 1): 3, ("cat", 1): 1, ("and", 1): 2, ("dog", 1): 1})} | {
        4: Counter({("bird", 1): 1})
    } == written
    assert (2, 8) == (outcome.records_in, outcome.records_out)


def test_little_memory_spills_and_keeps_the_order(bench):
    text = "".join(f"{number}\n" for number in range(5000))

    def deal(interface, state, label, lines):
        for line in lines:
            interface.output(int(line) % 3).add(int(line), "x" * 20)

    outcome = run(bench, stage(process=deal), [bench.text(text)], memory=20_000)
    for output in outcome.outputs:
        assert list(range(output.label, 5000, 3)) == [key for key, _ in bench.read(output)]


def test_state_goes_from_init_through_all_inputs_to_done(bench):
    functions = {
        "init": lambda interface, params: dict(params),
        "process": lambda interface, state, label, lines: state["seen"].append(len(list(lines))),
        "done": lambda interface, state: interface.output(0).add("seen", state["seen"]),
    }
    pack = stage(**functions) | {"params": {"seen": []}}
    outcome = run(bench, pack, [bench.text("a\nb\n", "one"), bench.text("c\n", "two")])
    assert [("seen", [2, 1])] == bench.records(outcome)


def later_inputs(bench):
    """Texts that arrive one by one, after a moment in which nothing did."""
    return [
        InputsArrived((), (), is_last=False),
        InputsArrived((bench.text("b\n", "two"),), (4,), is_last=False),
        InputsArrived(
            (bench.text("c\n", "three"), bench.text("d\n", "four")), (2, 4), is_last=True
        ),
    ]


def test_inputs_that_arrive_while_the_task_runs_are_processed_one_by_one(bench):
    def done(interface, state):
        interface.output(0).add(-1, len(this_inputs()))

    functions = stage(process=calls, done=done)
    outcome = run(bench, functions, [bench.text("a\n")], (2,), later_inputs(bench))
    expected = [(2, ["a\n"]), (4, ["b\n"]), (2, ["c\n"]), (4, ["d\n"]), (-1, 4)]
    assert expected == bench.records(outcome)
    assert (4, 8) == (outcome.records_in, outcome.bytes_in)


@pytest.mark.parametrize("option", [{"combine": True}, {"input_hook": lambda _, labels: labels}])
def test_a_call_for_all_inputs_of_a_label_comes_after_the_last(bench, option):
    functions = stage(process=calls, **option)
    outcome = run(bench, functions, [bench.text("a\n")], (2,), later_inputs(bench))
    read = [label for label, _ in bench.records(outcome)]
    assert ([2, 4] if "combine" in option else [2, 2, 4, 4]) == read
    assert ["a", "b", "c", "d"] == sorted(
        line.strip() for _, lines in bench.records(outcome) for line in lines
    )


def test_a_reduce_begins_when_all_its_inputs_have_arrived(bench):
    functions = {"reduce": lambda lines, params: [("lines", sorted(map(str.strip, lines)))]}
    outcome = run(bench, functions, [bench.text("a\n")], (2,), later_inputs(bench), name="reduce")
    assert [("lines", ["a", "b", "c", "d"])] == bench.records(outcome)


def calls(interface, state, label, records):
    interface.output(0).add(label, list(records))


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, [(2, [("b", 1)]), (2, [("c", 1), ("a", 1)]), (1, [("z", 1)])]),
        ({"combine": True}, [(2, [("b", 1), ("c", 1), ("a", 1)]), (1, [("z", 1)])]),
        ({"combine": True, "sort": True}, [(2, [("a", 1), ("b", 1), ("c", 1)]), (1, [("z", 1)])]),
        ({"input_hook": lambda state, labels: [1]}, [(1, [("z", 1)])]),
        (
            {"input_hook": lambda state, labels: sorted(labels), "combine": True},
            [(1, [("z", 1)]), (2, [("b", 1), ("c", 1), ("a", 1)])],
        ),
    ],
)
def test_process_is_called_for_each_input_or_each_label(bench, options, expected):
    texts = [bench.text(text, text[0]) for text in ("b\n", "c a\n", "z\n")]
    outcomes = [run(bench, stage(process=by_length), [text]) for text in texts]
    inputs = [one for outcome in outcomes for one in bench.segments(outcome, 1)]
    outcome = run(bench, stage(process=calls, **options), inputs, labels=(2, 2, 1))
    assert expected == bench.records(outcome)


def yields(interface, state, label, lines):
    yield "lost", 1


@pytest.mark.parametrize(
    ("functions", "reason"),
    [
        ({"process": yields}, "process of stage 'step' yields records, which would be lost"),
        (
            {"process": lambda interface, *_: interface.output("a")},
            "an output label must be an integer; got 'a'",
        ),
        (
            {"process": calls, "input_hook": lambda state, labels: [7]},
            "input_hook returned 7, which is not an input label",
        ),
        (
            {"process": lambda interface, *_: interface.output(0).add("k", (x for x in ()))},
            "a record, ('k', <generator object",
        ),
    ],
)
def test_a_stage_that_would_lose_records_fails_with_an_explanation(bench, functions, reason):
    outcome = run(bench, stage(**functions), [bench.text("a\n")])
    assert reason in outcome.error.message


def test_a_failure_names_the_input_and_the_record(bench):
    def fail(interface, state, label, lines):
        for line in lines:
            int(line)

    outcome = run(
        bench, stage(process=fail), [bench.text("1\n", "one"), bench.text("2\nx\n", "two")]
    )
    assert ("blob:two", 1) == (outcome.error.input, outcome.error.record)


def test_done_can_read_the_records_that_process_has_kept(bench):
    functions = {
        "init": lambda interface, params: [],
        "process": lambda interface, state, label, records: state.append(records),
        "done": lambda interface, state: [
            interface.output(0).add(str(record), 1) for records in state for record in records
        ],
    }
    outcome = run(bench, stage(**functions), [bench.text(f"{name}\n", name) for name in "abc"])
    assert [("a\n", 1), ("b\n", 1), ("c\n", 1)] == bench.records(outcome)
    assert 3 == outcome.records_in
    outcome = run(bench, stage(sort=True, **functions), bench.segments(outcome, 0) * 2)
    assert 6 == len(bench.records(outcome)) == outcome.records_in


@pytest.mark.parametrize("length", [1, 5000])
@pytest.mark.parametrize("memory", [1, 1 << 26])
def test_a_record_is_snapshotted_when_added(bench, length, memory):
    def count(interface, state, label, lines):
        rows = [[0] for _ in range(length)]
        for rows[-1][0] in range(6):
            interface.output(0).add("plain", rows[-1][0])
            interface.output(0).add("rows", rows)

    outcome = run(bench, stage(process=count), [bench.text(TEXT)], memory=memory)
    values = [value if key == "plain" else value[-1][0] for key, value in bench.records(outcome)]
    assert sorted([*range(6)] * 2) == values
    assert outcome.records_out == 12
