"""Requests the tabs of a job's page."""


async def get(web, path, **more):
    async with web.get(path, **more) as response:
        assert response.status == 200, await response.text()
        return await (response.json() if path.startswith("/api") else response.text())
