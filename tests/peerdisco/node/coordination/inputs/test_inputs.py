"""Tags become blobs, and inputs have places."""

from types import SimpleNamespace

import pytest

from peerdisco.messages import Input
from peerdisco.node.coordination.inputs import resolving as subject
from peerdisco.node.coordination.inputs.resolving import (
    Unresolvable,
    check_limits,
    locator,
    places,
    resolve,
)
from peerdisco_common.rest.file_names import Part, chunk_url, file_url
from peerdisco_dht import Unavailable

pytestmark = pytest.mark.ci


class Tags:
    def __init__(self, **urls):
        self.urls = urls
        self.reads: list[str] = []

    async def get(self, name):
        self.reads.append(name)
        if name == "away":
            raise Unavailable(name)
        if name == "secret":
            raise PermissionError("tag secret needs its read token")
        if name == "bad name":
            raise ValueError("no blanks")
        return SimpleNamespace(urls=self.urls[name])


async def expand(tags, *urls):
    found = list(await resolve([Input((url,)) for url in urls], tags.get))
    return [item.urls[0] for item in found]


async def test_tags_expand_in_place_and_in_order():
    tags = Tags(a=[["blob:1"], ["tag://b"], ["blob:4"]], b=[["blob:2"], ["blob:3"]])
    found = await expand(tags, "raw://x", "tag://a", "raw://y")
    assert found == ["raw://x", "blob:1", "blob:2", "blob:3", "blob:4", "raw://y"]


async def test_the_origin_of_a_tags_entry_is_the_tag_that_the_job_named():
    tags = Tags(a=[["tag://b"]], b=[["blob:1"]])
    asked = [Input(("tag://a",)), Input(("blob:2",), origin="two.txt"), Input(("blob:3",))]
    found = list(await resolve(asked, tags.get))
    assert [item.origin for item in found] == ["tag://a", "two.txt", ""]


async def test_the_origin_of_a_pushed_file_is_its_name():
    blob = "b3-" + "a" * 64
    entries = [
        [f"blob:{blob}", file_url(blob, "июнь.csv", 1.0)],
        [f"blob:{blob}", chunk_url(blob, "big.log", Part("lines", 7, 9))],
        ["raw://x"],
    ]
    found = list(await resolve([Input(("tag://a",))], Tags(a=entries).get))
    assert [item.origin for item in found] == ["июнь.csv", "lines 7 to 9 of big.log", "tag://a"]
    assert [item.urls for item in found] == [(f"blob:{blob}",)] * 2 + [("raw://x",)]


async def test_a_tag_that_is_named_twice_is_read_once():
    tags = Tags(a=[["blob:1"]])
    assert await expand(tags, "tag://a", "tag://a") == ["blob:1", "blob:1"]
    assert tags.reads == ["a"]


async def test_a_cycle_of_tags_ends():
    tags = Tags(a=[["blob:1"], ["tag://b"]], b=[["tag://a"], ["blob:2"]])
    assert await expand(tags, "tag://a") == ["blob:1", "blob:2"]


@pytest.mark.parametrize("name", ["nowhere", "bad name"])
async def test_a_tag_that_cannot_exist_is_named(name):
    with pytest.raises(Unresolvable, match=name):
        await expand(Tags(), f"tag://{name}")


async def test_a_tag_that_takes_a_token_says_where_to_give_it():
    with pytest.raises(Unresolvable, match=r"needs its read token: .* set DDFS_READ_TOKEN"):
        await expand(Tags(), "tag://secret")


async def test_a_tag_that_cannot_be_read_now_is_not_called_missing():
    with pytest.raises(Unavailable):
        await expand(Tags(), "tag://away")


async def test_a_job_has_a_limit_of_inputs(monkeypatch):
    monkeypatch.setattr(subject, "RESOLVED_MAX", 2)
    with pytest.raises(Unresolvable, match="a job can have at most 2"):
        await expand(Tags(a=[["blob:1"], ["blob:2"], ["blob:3"]]), "tag://a")


def test_the_names_of_inputs_have_a_limit_too():
    """Regression: a job with more of them was accepted, and its log could never take them."""
    url = "http://x/" + "y" * 10_000
    with pytest.raises(Unresolvable, match=r"1300 inputs take 12.4 MiB, and the limit is 12 MiB"):
        check_limits([(url,)] * 1300)


def test_an_input_is_located_on_its_replicas_and_assigned_to_one_of_them():
    locate = locator(lambda blob: {"b3-1": ["n0", "n1"]}[blob])
    blob = Input(("blob:b3-1",))
    segment = Input(("segment://n2/job/1/0",))
    remote = Input(("http://elsewhere:80/file",))
    assert [locate(item) for item in (blob, segment, remote)] == [["n0", "n1"], ["n2"], []]
    found = places([blob, blob, segment, remote, Input(("raw://x",))], locate)
    assert found == ["n0", "n1", "n2", "elsewhere", ""]


@pytest.mark.parametrize("url", ["blob:b3-oops", "segment://[", "http://[broken/x"])
def test_an_invalid_input_is_located_on_no_node(url):
    """Regression: the job's coordinators ended one after the other."""

    def home(blob):
        raise ValueError(blob)

    locate = locator(home)
    assert (locate(Input((url,))), places([Input((url,))], locate)) == ([], [""])
