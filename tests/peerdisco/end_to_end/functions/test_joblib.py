"""The joblib backend on three real nodes, judged by joblib's own tests and by scikit-learn."""

import os
import re
import subprocess
import sys
import time
from pathlib import Path

import pytest

from peerdisco.functions import this_name

joblib = pytest.importorskip("joblib")
pytest.importorskip("peerdisco.joblib")
Parallel, delayed = joblib.Parallel, joblib.delayed


@pytest.fixture
def configured(three):
    return lambda **settings: joblib.parallel_config("peerdisco", peer=three[0].http, **settings)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_joblibs_own_tests_pass(three, tmp_path):
    pytest.importorskip("numpy")
    # For the programs and processes that they start, which know nothing of us.
    (tmp_path / "sitecustomize.py").write_text("import peerdisco.joblib\n")
    chosen = ["--fewer", "--pyargs", "joblib.test.test_parallel", "joblib.test.test_config"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "joblib_plugin", *chosen],
        cwd=tmp_path,
        env={
            **os.environ,
            "JOBLIB_TEMP_FOLDER": str(tmp_path),
            "PEERDISCO": three[0].http,
            "PYTHONPATH": os.pathsep.join([str(tmp_path), str(Path(__file__).parents[1])]),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        },
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert int(re.findall(r"(\d+) passed", done.stdout)[-1]) >= 55


@pytest.mark.slow
def test_a_grid_search_has_the_results_of_a_local_one(configured):
    np = pytest.importorskip("numpy")
    pytest.importorskip("sklearn")
    from sklearn.datasets import make_classification
    from sklearn.model_selection import GridSearchCV
    from sklearn.tree import DecisionTreeClassifier

    def results():
        grid = {"max_depth": [1, 3, 5], "criterion": ["gini", "entropy"]}
        scoring = {"accuracy": "accuracy", "process": lambda *_: os.getpid()}
        search = GridSearchCV(
            DecisionTreeClassifier(random_state=0), grid, scoring=scoring, refit=False, cv=3
        )
        return search.fit(*make_classification(300, random_state=0)).cv_results_

    local = results()
    with configured(n_jobs=2):
        remote = results()
    assert os.getpid() not in remote["split0_test_process"]
    assert local.keys() == remote.keys()
    for name in local:
        if not name.endswith(("_time", "_process")):
            np.testing.assert_array_equal(local[name], remote[name], name)


def test_loops_share_a_job_and_use_all_slots_by_default(configured):
    with configured():
        assert joblib.effective_n_jobs(None) == 6
        names = [Parallel()(delayed(this_name)() for _ in range(3)) for _ in range(3)]
    assert len({name for loop in names for name in loop}) == 1


@pytest.mark.parametrize("setting", ["cpus", "inner_max_num_threads"])
def test_calls_with_more_threads_take_more_slots(configured, setting):
    with configured(**{setting: 2}):
        assert joblib.effective_n_jobs(-1) == 3
        assert ["2"] == Parallel()([delayed(lambda: os.environ["OMP_NUM_THREADS"])()])


def test_an_initializer_runs_before_the_calls(configured):
    with configured(initializer=lambda text: os.environ.update(SET=text), initargs=("once",)):
        assert ["once"] == Parallel()([delayed(lambda: os.environ["SET"])()])


@pytest.mark.quick
def test_a_mistyped_option_is_refused(configured):
    with configured(), pytest.raises(TypeError, match="gpu"):
        Parallel(gpu=1)([delayed(abs)(1)])


@pytest.mark.ci
def test_an_error_stops_the_calls_of_its_own_loop_only(configured, tmp_path, until):
    def hang(path):
        path.with_suffix(".new").write_text(str(os.getpid()))
        path.with_suffix(".new").rename(path)
        time.sleep(600)

    def after(path, divisor):
        while not path.exists():
            time.sleep(0.05)
        return 1 / divisor

    with configured(n_jobs=2):
        other = Parallel(return_as="generator")([delayed(after)(tmp_path / "go", 1)])
        with pytest.raises(ZeroDivisionError) as caught:
            Parallel()([delayed(hang)(tmp_path / "pid"), delayed(after)(tmp_path / "pid", 0)])
    assert "1 / divisor" in str(caught.value.__cause__)
    (tmp_path / "go").touch()
    assert [1] == list(other)
    pid = (tmp_path / "pid").read_text()
    until(lambda: subprocess.run(["kill", "-0", pid], check=False).returncode, "it is killed")


def test_a_large_array_is_sent_once_and_again_when_it_has_changed(configured, monkeypatch):
    np = pytest.importorskip("numpy")
    from peerdisco.client import Cluster

    put_blob, uploads = Cluster.put_blob, []

    def counted(*arguments, **more):
        uploads.append(None)
        return put_blob(*arguments, **more)

    monkeypatch.setattr(Cluster, "put_blob", counted)
    array = np.arange(1 << 20)
    with configured(n_jobs=2, priority=1):  # an executor that no other test has left
        Parallel()([delayed(abs)(1)])  # its open job lacks numpy, so the next calls begin another
        for round_ in (1, 2):
            calls = (delayed(np.take)(array, index) for index in range(20))
            assert list(array[:20]) == Parallel(batch_size=1)(calls)
            assert round_ == len(uploads)
            array += 1
