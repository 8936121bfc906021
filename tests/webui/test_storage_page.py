"""The page of the storage in a large cluster that has trouble."""

import re
from unittest.mock import AsyncMock

from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.api.storage.upkeep import StorageApi
from peerdisco_common.rest.messages import MemberState, MemberView
from peerdisco_common.rest.upkeep import (
    CollectionView,
    NodeScrub,
    NodeStorage,
    PassView,
    RepairView,
    ScrubView,
    StorageView,
)

HOSTILE = "<img src=x>"


async def test_the_worst_disks_come_first_and_all_work_shows_its_progress(web, monkeypatch):
    members = [
        MemberView(
            id=f"n{number}",
            name=f"{HOSTILE}{number}",
            address="127.0.0.1:1",
            state=MemberState.DEAD if number == 7 else MemberState.ALIVE,
            storage=True,
            free_bytes=-1 if number == 7 else (200 - number) * 10**10,
            total_bytes=2 * 10**12,
            space="read-only" if number == 199 else "ok",
            rebuild_bytes=10**6,
            rebuild_s=90,
        )
        for number in range(200)
    ]
    repair = RepairView(walking=True, checked=12, bytes_left=10**6, bytes_sent=5)
    scrub = PassView(began_at=1.0, bytes=2000, rotten=1)
    answers = {
        "holdings": StorageView(nodes=(NodeStorage(id="n1", name="one", repair=repair),)),
        "scrubs": ScrubView(
            nodes=(
                NodeScrub(id="n1", name=HOSTILE, running=scrub, aside=1),
                NodeScrub(id="n2", name="mended", last=scrub),
            )
        ),
        "collection": CollectionView(
            generation=1, running=True, held=False, phase="sweep", nodes=3, participants=199
        ),
    }
    monkeypatch.setattr(ClusterApi, "members", lambda _: members)
    for method, answer in answers.items():
        monkeypatch.setattr(StorageApi, method, AsyncMock(return_value=answer))
    async with web.get("/storage") as response:
        html = await response.text()
    assert ["n7", "n199"] == re.findall('<tr id="disk-([^"]+)"', html)[:2]
    assert "%" not in html.partition('id="disk-n7"')[2].partition("</tr>")[0], "nobody knows it"
    assert HOSTILE not in html
    assert "mended: the scrub found 1 damaged copy, which was replaced" in html
    for words in (
        "Show all 200 nodes",
        ">full<",
        "199 MB left to copy, about 1 min 30 s",
        "3 of 199 nodes examined",
        "Running on 1 node: 2.0 kB read",
        "1 damaged copy found",
    ):
        assert words in html
