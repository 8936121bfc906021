"""What `tests/differential/test_calls.py` cannot see of the rule: processes, and what is sent."""

import collections
import contextlib
import enum
import importlib.util
import itertools
import os
import sys
from functools import lru_cache, partial, wraps

import pytest

import peerdisco
from peerdisco.items import sharing, values
from peerdisco.items.blocks import BlockMaker, CallMaker
from peerdisco.program import cloudpickle_internals
from peerdisco.spec.messages.task_messages import ItemBatch
from peerdisco.worker.items import loading as item_loading
from tests.peerdisco.items.block_store import Store, mapped, results

RATE = THRESHOLD = 1
UNSET = object()


@pytest.fixture
def call(whole_node):
    """Calls a function in the one process of an Executor."""
    with peerdisco.Executor(1, peer=whole_node.address) as executor:
        yield lambda *given: executor.submit(*given).result(60)


@pytest.fixture
def map_on_node(whole_node):
    """Unlike `results`, this has the program's globals in modules."""
    return lambda *given: list(peerdisco.map(*given, peer=whole_node.address))


@pytest.fixture
def change(monkeypatch):
    return partial(monkeypatch.setitem, globals())


class Counted:
    """Counts how often it is pickled, and has a new mark each time it is loaded."""

    pickled = 0

    def __init__(self, rows):
        self.rows = rows

    def __getstate__(self):
        Counted.pickled += 1
        return self.rows

    def __setstate__(self, rows):
        self.rows, self.mark = rows, os.urandom(8)


@lru_cache
def model():
    return os.urandom(8)


def stored(items):
    store = Store()
    made = BlockMaker(store, {}).of_items(id, items)
    return sum(map(len, store.values())) + sum(len(block.data) for block in made)


@pytest.mark.parametrize("wrap", [list, lambda items: (one for one in items)])
@pytest.mark.parametrize(
    ("kind", "copies"),
    [(list, 1), (b"".join, 1), (Counted, 1), (lambda rows: [rows[::2], rows[1::2]], 2)],
)
def test_a_large_value_is_sent_once(wrap, kind, copies):
    value = kind([os.urandom(1000) for _ in range(1500)])
    items = [({"number": number, "value": value},) for number in range(9)]
    assert stored(wrap(items)) < (copies + 0.1) * 1_500_000


@pytest.mark.ci
def test_a_large_value_is_sent_once_although_a_closure_in_it_comes_first():
    closures = [returning([number]) for number in range(5)]
    value = [*(os.urandom(1000) for _ in range(1500)), *closures]
    assert stored([(one, value) for one in closures]) < 1.1 * 1_500_000
    assert (
        results(lambda pair: pair[0] in pair[1], [(one, value) for one in closures]) == [True] * 5
    )


def test_a_reused_item_does_not_resend_the_large_value_inside_it():
    def items():
        item = {"value": [os.urandom(100) for _ in range(8000)]}
        for item["number"] in range(9):
            yield (item,)

    assert stored(items()) < 2.2 * 800_000


def test_values_are_rechecked_only_if_the_iterable_runs_code():
    value = Counted([os.urandom(100) for _ in range(500)])
    counts = []
    for second in (range(50), [0] * 50, (number for number in range(50))):
        Counted.pickled = 0
        stored(zip(itertools.repeat(value), second))
        counts.append(Counted.pickled)
    assert counts == [2, 2, 50]


@pytest.mark.quick
def test_an_executor_snapshots_a_large_value_and_sends_each_version_once():
    store, calls = Store(), CallMaker(sharing.Sharer(copies=True), {})
    buffer, made = bytearray(2 << 20), []
    for buffer[0] in (1, 1, 2, 1):
        calls.sharer.next_instant()
        made.append(calls.pickled(max, (buffer,), {}))
    buffer.clear()
    BlockMaker(store, {}).of_calls(made)
    assert [blob.count(b"\2\0\0\0" + bytes(99)) for blob in store.values()] == [0, 1]


@pytest.mark.quick
def test_slow_comparing_and_copying_warn_once(monkeypatch):
    for module, name in ((values, "COMPARING"), (item_loading, "COPYING")):
        monkeypatch.setattr(module, f"{name}_S_MIN", 0)
        monkeypatch.setattr(module, f"{name}_S_MAX", 1e-9)
    told, rows = [], list(range(20_000))
    BlockMaker(Store(), {}, sharing.Sharer(warn=told.append)).of_items(
        len, ((rows,) for _ in "abc")
    )
    (block,), batch = mapped(len, [(rows,)] * 3, partial(next, itertools.count()))
    outcome, _ = batch(ItemBatch(0, 3, 0, 1000.0, block))
    told += outcome.warnings
    assert ["a large list" in one and "peerdisco.shared" in one for one in told] == [True] * 2


def test_a_shared_value_is_one_snapshot_that_a_process_loads_once(call, change):
    value = Counted([1])
    handle = peerdisco.shared(value)
    value.rows.append(2)
    change("RATE", {"within": handle})
    seen = [call(lambda one: (one.rows, one.mark), handle) for _ in range(2)]
    seen.append(call(lambda: (RATE["within"].rows, RATE["within"].mark)))
    assert seen == [([1], seen[0][1])] * 3
    assert call(isinstance, handle, Counted)


@pytest.mark.quick
def test_shared_objects_of_different_classes_stay_different():
    kinds = [type(name, (), {}) for name in "AB"]
    handles = [peerdisco.shared(kind()) for kind in kinds]
    assert results(lambda one: type(one).__name__, handles) == ["A", "B"]


@pytest.mark.quick
def test_a_shared_value_serves_a_job_and_a_resumed_map(whole_node):
    peer, handle = whole_node.address, peerdisco.shared({"a": 5})
    job = peerdisco.Job("shared", peer).run(
        input=["raw://a"], map=lambda line, params: [(line, params[line])], params=handle
    )
    assert list(job.result(timeout=60)) == [("a", 5)]
    first = peerdisco.map(len, [handle], peer=peer)
    second = peerdisco.map(sum, [peerdisco.shared({"a": 5}), peerdisco.shared([7])], resume=first)
    assert list(second) == [1, 7]


@pytest.mark.ci
@pytest.mark.parametrize("size", [4, 300_000])
def test_writes_that_would_be_lost_are_refused(call, tmp_path, size):
    numpy = pytest.importorskip("numpy")
    output = numpy.memmap(tmp_path / "output", "i8", "w+", shape=size)
    output[0] = 7
    shared = map(peerdisco.shared, (numpy.array(output), numpy.array(output)[::2]))
    for view in (output, output[::2], numpy.asarray(output), *shared):
        assert call(lambda array: int(array[0]), view) == 7
        with pytest.raises(ValueError, match=r"(?s)read-only.*memmap"):
            call(lambda array: array.fill(1), view)
    assert call(type, output) is numpy.memmap


def test_changed_data_keeps_the_process_and_what_other_functions_have_loaded(call, change):
    seen = []
    for rate in (1, 2, 1):
        change("RATE", rate)
        seen.append((*call(lambda: (RATE, os.getpid())), call(lambda: model())))
    assert seen == [(rate, *seen[0][1:]) for rate in (1, 2, 1)]


PRICES = {}
KNOWN = {"prices": {}}
KNOWN_PRICES = KNOWN["prices"]


@lru_cache
def cached_price():
    return RATE


def prices():
    KNOWN_PRICES.setdefault("a", RATE)
    return PRICES.setdefault("a", RATE), KNOWN["prices"]["a"], cached_price()


def test_caches_filled_by_calls_are_reset_when_a_global_they_read_changes(call, change):
    for rate in (1, 2, 3, 1):
        change("RATE", rate)
        assert rate == call(lambda: RATE)
        assert [(rate,) * 3] * 2 == [call(prices), call(prices)]
        assert {"a": rate} == call(lambda: PRICES)


@pytest.mark.quick
def test_a_redefinition_does_not_let_the_initializer_undo_a_later_change(whole_node, change):
    def initialize():
        global THRESHOLD
        THRESHOLD = 5

    seen = []
    with peerdisco.Executor(1, peer=whole_node.address, initializer=initialize) as executor:
        for number in (1, 9, 9):
            change("THRESHOLD", number)
            change("redefined", None)
            exec(f"def redefined(): return THRESHOLD, {len(seen)}", globals())
            seen.append(executor.submit(globals()["redefined"]).result(60)[0])
    assert seen == [5, 9, 9]


def least(values, default=(0,)):
    return min(values or default)


@contextlib.contextmanager
def opened():
    yield


WEIGHTS = {least: 5, opened: 7}


@pytest.mark.quick
def test_a_function_argument_is_identical_to_the_same_function_in_the_globals(call):
    def weight(function):
        return WEIGHTS.get(function), function is least

    expected = [(5, True), (7, False)]
    assert expected == results(weight, [least, opened])
    assert expected == [call(weight, one) for one in (least, opened)]


def tagged():
    pass


def collecting(rows=[]):  # noqa: B006
    return rows


def counting(function):
    @wraps(function)
    def wrapper():
        wrapper.calls += 1
        return wrapper.calls

    wrapper.calls = 0
    return wrapper


@counting
def decorated():
    pass


def remembering(number):
    remembering.seen.append(number)
    return len(remembering.seen)


tagged.tags, remembering.seen = ["a"], []
STATEFUL = [tagged, collecting, decorated, remembering, model]


@pytest.mark.ci
def test_a_stateful_function_argument_is_identical_to_the_calls_global(call, map_on_node):
    def by_name(item):
        return [item[0] is one for one in (tagged, collecting, decorated, remembering, model)]

    def by_list(item):
        return STATEFUL.index(item[0])

    rows = []
    items = [(one, *others) for one in STATEFUL for others in ((), (rows, lambda: rows))] * 2
    for function in (by_name, by_list, partial(by_name)):
        expected = [*map(function, items)]
        assert expected == map_on_node(function, items)
        assert expected == [call(function, one) for one in items]


def test_a_stateful_function_argument_is_copied_unless_it_is_also_a_global(call):
    def tag(function):
        function.tags.append("b")
        return len(function.tags)

    for _ in range(2):
        assert [2, 2] == [call(tag, tagged) for _ in range(2)]
        assert call(lambda: tagged.tags) == ["a"]
    assert [2, 3] == [call(lambda one: tag(one) and len(tagged.tags), tagged) for _ in range(2)]
    assert 1 == call(lambda: decorated())
    assert [2, 3] == [call(lambda one: one is decorated and one(), decorated) for _ in range(2)]


@pytest.mark.quick
def test_a_stateful_function_item_is_snapshotted_when_yielded(map_on_node, monkeypatch):
    def items():
        for name in "ab":
            monkeypatch.setattr(tagged, "tags", [name])
            yield tagged

    assert [["a"], ["b"]] == map_on_node(lambda one: tagged and one.tags, items())


@pytest.mark.parametrize("state", [lambda kind: kind, lambda kind: kind()])
def test_a_function_whose_state_has_a_new_class_stays_identical_to_its_global(
    map_on_node, monkeypatch, state
):
    monkeypatch.setattr(tagged, "tags", state(type("New", (), {})))
    assert [True] == map_on_node(lambda one: one is tagged, [tagged])


def test_functions_that_differ_only_in_annotations_stay_apart(call, change):
    def hint(function):
        return function.__annotations__["x"]

    made = []
    for kind in ("int", "str"):
        change("typed", None)
        exec(f"def typed(x: {kind}): pass", globals())
        made.append(globals()["typed"])
        call(hint, made[-1])
    assert [int, str] == [call(hint, one) for one in made]


def test_a_redefined_function_gets_a_new_process(call, change):
    seen = []
    for number in (1, 2):
        change("redefined", None)
        exec(f"def redefined(): return {number}, os.getpid()", globals())
        seen.append(call(globals()["redefined"]))
    assert [number for number, _ in seen] == [1, 2]
    assert seen[0][1] != seen[1][1]


def test_a_name_that_a_call_has_assigned_stays_until_the_program_changes_it(call, change):
    def count():
        global RATE
        RATE += 1
        return RATE, THRESHOLD

    assert call(count) == (2, 1)
    change("THRESHOLD", 5)
    assert call(count) == (3, 5)
    change("RATE", 10)
    assert call(count) == (11, 5)
    call(lambda: globals().update(MADE=4))
    assert call(lambda: MADE) == 4  # noqa: F821


@pytest.mark.ci
def test_deleted_globals_and_class_attributes_are_deleted_in_workers(call, monkeypatch):
    class Options:
        fast = True

    assert call(lambda: (RATE, hasattr(Options, "fast"))) == (1, True)
    del Options.fast
    monkeypatch.delitem(globals(), "RATE")
    assert not call(lambda: hasattr(Options, "fast"))
    with pytest.raises(NameError, match="RATE"):
        call(lambda: RATE)


@pytest.mark.ci
def test_an_override_may_have_the_value_that_it_inherits(call):
    class Options(collections.UserDict):
        depth = 1

    class Tuned(Options):
        pass

    def look():
        return Tuned.depth, Tuned.copy is collections.UserDict.copy

    for Tuned.depth in (3, 1, 2, 1):
        Tuned.copy = Options.copy = collections.UserDict.copy if Tuned.depth == 1 else None
        assert (Tuned.depth, Tuned.depth == 1) == call(look)


@pytest.mark.quick
def test_an_override_in_an_enum_may_have_the_value_that_it_inherits(call):
    class Shape(enum.Enum):
        def sides(self):
            return 0

    class Polygon(Shape):
        SQUARE = 1

    class Color(str, enum.Enum):  # noqa: UP042 - its metaclass would set another `__str__`
        RED = "red"
        __str__ = str.__str__

    for Polygon.sides in (lambda _: 4, Shape.sides) * 2:
        assert Polygon.SQUARE.sides() == call(lambda: Polygon.SQUARE.sides())
    assert "red" == call(str, Color.RED)


@pytest.mark.ci
def test_a_class_that_overrides_dunder_dict_keeps_the_override(call):
    class Fixed:
        __dict__ = {"a": 1}

    class View:
        def __get__(self, *_):
            return {"of": Computed.__name__}

    class Computed:
        __dict__ = View()

    objects = [Fixed(), type("Derived", (Fixed,), {})(), Computed()]
    assert [*map(vars, objects)] == [call(lambda one: dict(vars(one)), one) for one in objects]


@pytest.mark.quick
def test_attributes_set_on_a_function_argument_do_not_persist_across_calls(call):
    def mark(function, *_):
        function.__doc__ = (function.__doc__ or "") + "!"
        vars(function).setdefault("marks", []).append(1)
        return function.__doc__, function.marks

    def with_list():
        pass

    with_list.marks, rows = [], []
    for arguments in [(prices,), (lambda: 0,), (with_list,), (prices, rows, lambda: rows)]:
        assert [("!", [1])] * 2 == [call(mark, *arguments) for _ in range(2)]


def counted(_):
    counted.calls = getattr(counted, "calls", 0) + 1
    return counted.calls


def test_attributes_set_on_the_called_function_persist_across_calls(call):
    assert [1, 2, 3, 4] == [call(one, 0) for one in (counted, partial(counted)) * 2]


@pytest.mark.ci
def test_attributes_set_on_a_function_bound_by_partial_persist_across_calls():
    def count(function, _):
        function.calls = getattr(function, "calls", 0) + 1
        return function.calls

    assert [1, 2, 3] == results(partial(count, lambda: 0), [[], [], []])


def tallied():
    pass


def tally(_):
    tallied.calls = getattr(tallied, "calls", 0) + 1
    return tallied.calls


def test_attributes_set_on_a_global_persist_even_if_it_is_also_an_argument(call):
    assert [1, 2, 3] == [call(tally, tallied) for _ in range(3)]


@pytest.mark.parametrize("function", [counted, remembering])
def test_attributes_a_function_argument_sets_through_its_global_name_persist(call, function):
    assert [1, 2, 3] == [call(lambda one: one(0), function) for _ in range(3)]


@pytest.mark.ci
def test_a_class_passed_after_its_instance_has_its_current_attributes():
    class Options:
        level = 0

    def items():
        options = Options()
        for Options.level in (1, 2):
            yield options, options, Options

    assert [1, 2] == results(lambda item: item[2].level, items())


@pytest.mark.ci
@pytest.mark.parametrize("count", [300, 3000])
def test_the_nodes_of_a_cyclic_graph_are_not_pickled_for_each_item(count):
    nodes = [Counted([None, os.urandom(100)])]
    for number in range(count):
        parent = nodes[number // 8]
        nodes.append(Counted([parent, os.urandom(100)]))
        parent.rows.append(nodes[-1])
    Counted.pickled = 0
    assert stored(zip(nodes[-100:])) < 3 * 130 * count
    assert Counted.pickled < 20 * count
    places = results(lambda node: [one is node for one in node.rows[0].rows[2:]], nodes[-8:])
    assert [1] * 8 == [one.count(True) for one in places]


@pytest.mark.quick
def test_a_reference_excluded_by_getstate_does_not_pull_in_the_object_graph():
    class Child:
        parent = None

        def __getstate__(self):
            return {"data": self.data}

    class Parent:
        def __setstate__(self, state):
            vars(self).update(state)
            for one in self.children:
                one.parent = self

    parent = Parent()
    parent.children = [Child() for _ in range(300)]
    for child in parent.children:
        child.parent, child.data = parent, [os.urandom(100)]
    items = [(parent,), (parent,), (*parent.children, parent), (child,)]
    assert results(lambda item: getattr(item[0], "parent", 0) is None, items)[-1]


def test_a_default_argument_stays_identical_to_its_global(call):
    first, second = (lambda one=UNSET: one is UNSET), (lambda *, one=UNSET: one is UNSET)
    assert [call(one) for one in (first, second, first)] == [True] * 3


class Scaler:
    def __init__(self, options):
        self.factor, self.mark = options["factor"] * RATE, os.urandom(8)

    def __call__(self):
        return self.factor + THRESHOLD, self.mark


@pytest.mark.ci
def test_a_per_process_object_is_rebuilt_when_its_arguments_or_globals_change(call, change):
    options = {"factor": 1}
    change("scale", peerdisco.per_process(Scaler, options))
    use = lambda: scale()  # noqa: E731, F821
    _, mark = call(use)
    change("THRESHOLD", 2)
    assert call(use) == (3, mark)
    options["factor"] = 5
    assert call(use)[0] == 7
    change("RATE", 2)
    assert call(use)[0] == 12
    for rate in (3, 4):
        change("RATE", rate)
        assert call(lambda: peerdisco.per_process(Scaler, {"factor": 1})())[0] == rate + 2


def test_modules_of_one_name_have_their_own_globals(call, tmp_path, monkeypatch):
    modules = []
    for rate in (2, 3):
        (path := tmp_path / f"{rate}.py").write_text(f"RATE = {rate}\nrun = lambda: RATE")
        spec = importlib.util.spec_from_file_location("namesake", path)
        modules.append(importlib.util.module_from_spec(spec))
        monkeypatch.setitem(sys.modules, "namesake", modules[-1])
        spec.loader.exec_module(modules[-1])
    runs = [one.run for one in modules]
    assert call(lambda: [run() for run in runs] + [one.RATE for one in modules]) == [2, 3, 2, 3]
    assert call(lambda *given: [run() for run in given], *runs) == [2, 3]


@pytest.mark.ci
def test_an_item_keeps_its_identity_within_an_argument_bound_by_partial():
    def place(rows, row):
        return [one is row for one in rows].index(True), row[0]

    def changing():
        for rows[1][0] in (0, 5):
            yield rows[1]

    rows = [[0], [0]]
    assert results(partial(place, rows), rows) == [(0, 0), (1, 0)]
    assert results(partial(place, rows), changing()) == [(1, 0), (1, 5)]


class Graph:
    def __init__(self, size):
        self.nodes = [[number] for number in range(size)]

    def visit(self, item):
        """The places of some nodes and functions, and of what these functions return."""
        parts = [*item, *(one() for one in item if callable(one))]
        return [next((n for n, one in enumerate(self.nodes) if one is x), None) for x in parts]


def returning(value):
    return lambda: value


@pytest.mark.ci
@pytest.mark.parametrize("wrap", [list, lambda items: (one for one in items)])
@pytest.mark.parametrize("size", [3, 20_000])
def test_closure_items_keep_references_into_the_bound_object(wrap, size):
    graph = Graph(size)
    _, one, other = graph.nodes[:3]
    items = [(one, returning(one)), (returning(other),), (returning(one), graph.nodes, other)]
    assert [*map(graph.visit, items)] == results(graph.visit, wrap(items))
    graph.nodes[0] = returning(one)
    items.append((graph.nodes[0],))
    assert [*map(graph.visit, items)] == results(graph.visit, wrap(items))


@pytest.mark.quick
def test_a_closure_over_part_of_a_bound_argument_is_snapshotted_when_yielded():
    def items():
        for rows[0][0] in (1, 2):
            yield returning(rows[0])

    rows = [[0]]
    look = partial(lambda rows, get: (get() is rows[0], get()[0]), rows)
    assert [(True, 1), (True, 2)] == results(look, items())


@pytest.mark.quick
@pytest.mark.parametrize("size", [10, 2 << 20])
def test_an_attribute_of_an_array_like_object_keeps_its_identity_as_an_argument(size):
    class Samples:
        __array__ = None

        def __init__(self):
            self.data, self.nbytes, self.labels = bytes(size), size, []

    samples = Samples()
    pairs = [(samples, samples.labels)] * 3
    assert results(lambda pair: pair[0].labels is pair[1], pairs) == [True] * 3


class Absent:
    pass


ABSENT = Absent()


class Row:
    def get(self, default=UNSET, *, others=(ABSENT,)):
        return default is UNSET and others[0] is ABSENT


class Column:
    get = lambda self, default=UNSET: default is UNSET  # noqa: E731


def test_sentinel_defaults_of_function_arguments_stay_identical_to_the_globals(call, change):
    def named(getters):
        return [get() for get in getters], RATE and UNSET is not ABSENT

    def with_default(getters, own=UNSET):
        return [get() for get in getters], own is UNSET

    getters = Row().get, Column().get, lambda one=UNSET: one is UNSET
    for function in (named, with_default, lambda some: ([get() for get in some], True)):
        expected = [function(getters)] * 2
        assert expected == results(function, [getters] * 2)
        for rate in (1, 2, 1):
            change("RATE", rate)
            assert expected == [call(function, getters) for _ in range(2)]


def test_a_global_within_a_large_default_stays_that_global(call):
    for size in (1, 200_000, 300_000):
        getter = lambda rows=[UNSET, *range(size)]: rows[0] is UNSET  # noqa: E731
        assert call(lambda get: (get(), UNSET is None), getter) == (True, False)


@pytest.mark.quick
@pytest.mark.parametrize("size", [3, 200_000])
def test_a_table_cell_stays_identical_to_the_same_argument(size):
    pandas = pytest.importorskip("pandas")
    table = pandas.DataFrame({"number": range(size), "tags": [["a"], *[None] * (size - 1)]})
    pairs = [(table, table.at[0, "tags"])] * 3
    assert results(lambda pair: pair[0].at[0, "tags"] is pair[1], pairs) == [True] * 3


@pytest.mark.ci
def test_a_cloudpickle_without_the_required_internals_is_rejected(monkeypatch):
    monkeypatch.delattr(cloudpickle_internals.load(), "_DYNAMIC_CLASS_TRACKER_BY_CLASS")
    cloudpickle_internals.load.cache_clear()
    with pytest.raises(ImportError, match="lacks _DYNAMIC_CLASS_TRACKER_BY_CLASS"):
        peerdisco.shared(1)
