"""What a job says when its function, its files or its libraries have changed."""

import pytest

import peerdisco as pd
from peerdisco.program.fingerprint import LastingFingerprint
from peerdisco.spec.calls.remembered import VERSIONS_NOTE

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
