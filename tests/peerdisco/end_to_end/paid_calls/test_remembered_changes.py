"""What a job says when its function, its files or its libraries have changed."""

import dataclasses
import enum
import json
from operator import attrgetter
from pathlib import Path

import pytest

import peerdisco as pd
from peerdisco.program.fingerprint import LastingFingerprint
from peerdisco.spec.calls.remembered import KEYS, VERSIONS_NOTE

pytestmark = pytest.mark.ci


@pytest.fixture
def options(request, cluster):
    return {"remember": request.node.originalname, "peer": cluster}


def test_the_results_of_another_closure_environment_or_code_are_refused(options):
    def asking(prompt):
        return lambda text: prompt + text

    list(pd.map(asking("a"), ["x"], **options))
    for function, env in ((asking("b"), None), (asking("a"), {"A": "1"}), (lambda x: x, None)):
        with pytest.raises(pd.BadJob, match="not made by the current version"):
            pd.map(function, ["x"], env=env, **options)


@pytest.mark.quick
def test_the_result_for_a_changed_file_is_refused(options, tmp_path):
    prompt, document = tmp_path / "prompt", tmp_path / "document"

    def ask(**more):
        function = lambda path: prompt.read_text() + path.read_text()  # noqa: E731
        return list(pd.map(function, [document], **options, **more))

    for _ in range(2):
        prompt.write_text("old")
        document.write_text("old")
        assert ["oldold"] == ask()
    for path in (prompt, document):
        path.write_text("new")
        with pytest.raises(Exception, match=f"{path} has changed"):
            ask()
        assert ["oldold"] == ask(accept_remembered=True)
    pd.Remembered(options["remember"], options["peer"]).forget(lambda path, _: path == document)
    assert ["newnew"] == ask()


def test_a_library_upgrade_blocks_new_calls(options, cluster):
    np = pytest.importorskip("numpy")
    name = options["remember"]
    list(pd.map(int, np.arange(1), **options))
    note = cluster.attributes(name)[VERSIONS_NOTE]
    cluster.set_attribute(name, VERSIONS_NOTE, note.replace(np.__version__, "1.0"))
    assert [0] == list(pd.map(int, np.arange(1), **options))
    refused = pd.map(int, np.arange(2), **options)
    with pytest.raises(pd.JobError, match=r"numpy from 1\.0 to"):
        list(refused)
    assert 0 == refused.job.status().calls[0].made
    assert [0, 1] == list(pd.map(int, np.arange(2), accept_remembered=True, **options))
    assert [0, 1, 2] == list(pd.map(int, np.arange(3), **options))


@pytest.mark.quick
def test_the_statistics_of_a_retry_decorator_are_no_change():
    def ask():
        pass

    ask.retry_with, ask.statistics = None, {}
    before = LastingFingerprint(ask).digest
    ask.statistics["start_time"] = 1.5
    assert before == LastingFingerprint(ask).digest


def count_calls(function, items, **options):
    results = pd.map(function, items, **options)
    list(results)
    return results.job.status().calls[0].made


def record_version(options, name, version):
    cluster, tag = options["peer"], options["remember"]
    note = json.loads(cluster.attributes(tag)[VERSIONS_NOTE])
    cluster.set_attribute(tag, VERSIONS_NOTE, json.dumps(note | {name: version}))


def test_equal_paths_are_paid_once_however_they_were_joined(options):
    assert count_calls(str, [Path("a") / "b", {Path("a", "c")}], **options) == 2
    assert count_calls(str, [Path("a/b"), Path("a//b/."), {Path("a/c")}], **options) == 0


def test_accepting_a_function_does_not_pay_for_keys_that_cannot_be_converted(options):
    def ask(arguments):
        return len(arguments)

    stored, too_large, new = [Path("a")], [Path("b"), bytes(2 << 20)], [Path("c")]
    assert count_calls(ask, [stored, too_large], **options) == 2
    record_version(options, "Python", "3.9")
    assert count_calls(ask, [stored, "plain"], accept_remembered=True, **options) == 1
    refused = pd.map(ask, [new], accept_remembered=True, **options)
    with pytest.raises(pd.JobError, match="accept_remembered='pay_again'"):
        list(refused)
    assert refused.job.status().calls[0].made == 0
    assert count_calls(ask, [stored, new], accept_remembered="pay_again", **options) == 1
    assert count_calls(ask, [new, [Path("d")]], **options) == 1


def define_question(is_polite):
    @dataclasses.dataclass
    class Question:
        text: str

        if is_polite:

            def prompt(self):
                return f"{self.text}, please"

        else:

            def prompt(self):
                return self.text

    Question.__qualname__ = "Question"
    return Question


def test_an_edited_class_of_the_arguments_is_refused_until_it_is_accepted(options, monkeypatch):
    def ask(question):
        return question.prompt()

    polite, curt = define_question(is_polite=True), define_question(is_polite=False)
    monkeypatch.setitem(globals(), "Question", polite)
    assert count_calls(ask, [polite("a")], **options) == 1
    monkeypatch.setitem(globals(), "Question", curt)
    assert KEYS in options["peer"].attributes(options["remember"])[VERSIONS_NOTE]
    with pytest.raises(pd.JobError, match="current version of the class Question"):
        list(pd.map(ask, [curt("a")], **options))
    assert list(pd.map(ask, [curt("a")], accept_remembered=True, **options)) == ["a, please"]
    assert list(pd.map(ask, [curt("a"), curt("b")], **options)) == ["a, please", "b"]


def test_classes_of_one_factory_are_different_arguments(options):
    def define(number):
        class Scale:
            factor = number

        return Scale

    assert list(pd.map(lambda scale: scale.factor, [define(2)(), define(3)()], **options)) == [2, 3]


def test_classes_that_only_share_their_name_are_different_arguments(options):
    def list_names(labels):
        return [label.name for label in labels]

    names = [["good", "bad"], ["spam", "ham"]]
    for accepts in (False, True):
        kinds = [enum.Enum("Label", labels) for labels in names]
        results = pd.map(list_names, kinds, accept_remembered=accepts, **options)
        assert list(results) == names
    assert results.job.status().calls[0].made == 0


def test_an_edit_is_noticed_in_more_classes_than_can_be_recorded(options, monkeypatch):
    def define(text):
        kinds = [type(f"Event{number}", (), {"text": text}) for number in range(120)]
        for kind in kinds:
            monkeypatch.setitem(globals(), kind.__name__, kind)
        return [kind() for kind in kinds]

    assert count_calls(attrgetter("text"), define("old"), **options) == 120
    recorded = options["peer"].attributes(options["remember"])[VERSIONS_NOTE]
    dropped = [item for item in define("new") if f"{type(item).__name__} " not in recorded]
    with pytest.raises(pd.JobError, match="current version of the class Event"):
        list(pd.map(attrgetter("text"), dropped, **options))
