"""Who gets the installer, and that a broken one never looks complete."""

from dataclasses import replace

import aiohttp
import pytest

from peerdisco import connect

pytestmark = pytest.mark.ci

PATH = "/api/v1/installer"


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


async def test_the_installer_requires_a_join_token(whole_node, web):
    tokens = connect(whole_node.address).tokens
    for token in ("forged", tokens.create(name="all").client, tokens.create(read_only=True).client):
        async with web.get(PATH, headers=bearer(token)) as response:
            assert response.status == 403
    assert (await web.get(PATH)).status == 403
    made = await (await web.post("/api/v1/join-lines", json={})).json()
    assert (await web.head(PATH, headers=bearer(made["token"]))).status == 200


@pytest.mark.parametrize("pieces", [[], [b"half"]])
async def test_a_failure_while_packing_is_noticed(whole_node, web, monkeypatch, pieces):
    async def failing():
        for piece in pieces:
            yield piece
        raise OSError("the disk is full")

    async def download():
        async with web.get(PATH, headers=bearer(made["token"]), raise_for_status=True) as response:
            await response.read()

    route = next(one for one in whole_node.node.api.routes() if one.path == PATH)
    machine = replace(whole_node.node.machine, pack_installer=failing)
    monkeypatch.setattr(route.handler.__self__, "_machine", machine)
    made = await (await web.post("/api/v1/join-lines", json={})).json()
    with pytest.raises(aiohttp.ClientError):
        await download()
