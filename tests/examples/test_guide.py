"""The recipes of the guides in `docs/` print what the guides say."""

import json
import random
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from peerdisco.host.free_ports import free_ports
from tests.examples.code_blocks import blocks

pytestmark = pytest.mark.ci

GUIDE = Path(__file__).parents[2] / "docs/jobs.md"
WAIT_S = 60


BEGINNING, *SECTIONS = GUIDE.read_text(encoding="utf-8").split("\n## ")
RECIPES = {section.partition("\n")[0]: section for section in SECTIONS if blocks(section, "python")}
SERVICE = RECIPES.pop("A web service that submits jobs")


@pytest.fixture
def folder(run, tmp_path):
    """Has the files that all recipes read."""
    run("-", stdin=blocks(BEGINNING, "python"))
    return tmp_path


@pytest.mark.parametrize("name", RECIPES)
def test_a_recipe_prints_what_the_guide_shows(run, folder, name):
    # The programs have no file, like the cells of a notebook.
    printed = run("-", stdin=blocks(RECIPES[name], "python"))
    assert printed
    assert blocks(RECIPES[name], "text") == printed


def test_the_pipeline_on_tables_prints_what_its_page_shows(run):
    pytest.importorskip("pandas")
    pytest.importorskip("pyarrow")
    page = GUIDE.with_name("pipelines.md").read_text(encoding="utf-8")
    (section,) = (one for one in page.split("\n## ") if one.startswith("Tables\n"))
    assert blocks(section, "text") == run("-", stdin=blocks(section, "python"))


def test_the_datasets_of_the_guide_print_what_it_shows(run):
    pytest.importorskip("duckdb")
    pytest.importorskip("pandas")
    page = GUIDE.with_name("datasets.md").read_text(encoding="utf-8")
    assert blocks(page, "text").replace("\n\n", "\n") == run("-", stdin=blocks(page, "python"))


def test_the_recipes_for_tables_print_what_their_page_shows(run):
    pytest.importorskip("duckdb")
    page = GUIDE.with_name("keeping-tables.md").read_text(encoding="utf-8")
    assert blocks(page, "text").replace("\n\n", "\n") == run("-", stdin=blocks(page, "python"))


def test_the_recipes_of_map_print_what_their_page_shows(run):
    page = GUIDE.with_name("functions.md").read_text(encoding="utf-8")
    (section,) = (one for one in page.split("\n## ") if one.startswith("Map\n"))
    expected = "".join(blocks(part, "text") for part in section.split("\n### "))
    assert expected == run("-", stdin=blocks(section, "python"))


def test_the_paid_calls_print_what_their_page_shows(run):
    page = GUIDE.with_name("paid-calls.md").read_text(encoding="utf-8")
    assert blocks(page, "text").replace("\n\n", "\n") == run("-", stdin=blocks(page, "python"))


def test_the_recipe_of_the_executor_prints_what_its_page_shows(run):
    page = GUIDE.with_name("functions.md").read_text(encoding="utf-8")
    (section,) = (one for one in page.split("\n## ") if one.startswith("Executor\n"))
    assert blocks(section, "text") == run("-", stdin=blocks(section, "python"))


def test_the_recipe_for_joblib_prints_what_its_page_shows(run):
    pytest.importorskip("joblib")
    page = GUIDE.with_name("functions.md").read_text(encoding="utf-8")
    (section,) = (one for one in page.split("\n## ") if one.startswith("joblib\n"))
    assert blocks(section, "text") == run("-", stdin=blocks(section, "python"))


def test_the_recipe_for_near_duplicates_drops_what_comparing_all_pairs_does(run, tmp_path):
    page = GUIDE.with_name("reuse.md").read_text(encoding="utf-8")
    (section,) = (one for one in page.split("\n## ") if one.startswith("Remove near-duplicates"))
    program = f"""
from peerdisco import DDFS
DDFS().chunk("texts", ["new.jsonl"])
{blocks(section, "python")}
print(found.name)
print(b"".join(file.read() for file in DDFS().pull("unique")).decode(), end="")
"""
    rng = random.Random(1)
    originals = [[f"w{rng.randrange(1000)}" for _ in range(100)] for _ in range(20)]
    documents = []
    for reused in ([False], [False, True]):
        new = []
        for number in range(len(documents), len(documents) + 20):
            words = list(rng.choice(originals))
            start, changed = rng.randrange(30), rng.choice([0, 1, 70])
            words[start : start + changed] = (f"x{number}-{n}" for n in range(changed))
            new.append({"id": number, "text": " ".join(words)})
        (tmp_path / "new.jsonl").write_text("".join(f"{json.dumps(one)}\n" for one in new))
        documents += new
        kept = [
            one
            for one in documents
            if all(similarity(one, earlier) < 0.7 for earlier in documents[: one["id"]])
        ]
        assert len(documents) / 2 < len(kept) < len(documents)

        summary, job, *lines = run("-", stdin=program).splitlines()
        assert f"{len(documents) - len(kept)} dropped" == summary
        assert kept == sorted(map(json.loads, lines), key=lambda one: one["id"])
        maps = run("-m", "peerdisco", "job", "tasks", job).splitlines()
        assert reused == sorted("reused" in task for task in maps)


def similarity(*documents):
    """The share of their triples of words that two documents have in common."""
    texts = (document["text"].split() for document in documents)
    one, other = (set(zip(words, words[1:], words[2:], strict=False)) for words in texts)
    return len(one & other) / len(one | other)


def test_the_web_service_returns_results_by_the_name_of_the_job(environment, folder):
    (port,) = free_ports("127.0.0.1", 1)
    (folder / "service.py").write_text(blocks(SERVICE, "python"), encoding="utf-8")
    shown = json.loads(blocks(SERVICE, "text").splitlines()[-1])
    with subprocess.Popen(
        [sys.executable, "service.py"], cwd=folder, env={**environment, "PORT": str(port)}
    ) as service:
        try:
            name = answer(port, "/jobs?user=ada", "POST")["job"]
            seen = answer(port, f"/jobs/{name}")
            deadline = time.monotonic() + WAIT_S
            while seen["state"] == "active" and time.monotonic() < deadline:
                time.sleep(0.1)
                seen = answer(port, f"/jobs/{name}")
            assert shown == seen
            with pytest.raises(urllib.error.HTTPError, match="404") as refused:
                answer(port, "/jobs/unknown@1:2:3")
            refused.value.close()
        finally:
            service.terminate()


def answer(port, path, method="GET"):
    """What the service answers, once it has started."""
    deadline = time.monotonic() + WAIT_S
    while True:
        try:
            request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", method=method)
            with urllib.request.urlopen(request, timeout=WAIT_S) as response:
                return json.load(response)
        except urllib.error.HTTPError:
            raise
        except urllib.error.URLError:
            assert time.monotonic() < deadline
            time.sleep(0.1)
