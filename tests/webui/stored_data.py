"""Creates tags, and requests the pages that show them."""

import asyncio


async def tag(web, name, *urls):
    body = {"urls": [[url] for url in urls]}
    async with web.put(f"/api/v1/tags/{name}", json=body) as response:
        assert response.status == 200


async def page(web, path, until="", **headers):
    for _ in range(300):
        async with web.get(path, headers=headers) as response:
            assert response.status == 200
            html = await response.text()
        if until in html:
            return html
        await asyncio.sleep(0.1)
    raise AssertionError(html)


def drop(browser, *paths):
    """Drop files onto the page."""
    data = {"items": [], "files": list(map(str, paths)), "dragOperationsMask": 1}
    for kind in ("dragEnter", "dragOver", "drop"):
        browser.call("Input.dispatchDragEvent", type=kind, x=300, y=200, data=data)
    browser.until("document.querySelector('#queue li:not(:has(:disabled))')")
