"""Requests to the page's server."""

import asyncio

from aiohttp import ClientSession


def bearer(site):
    """The header that carries a server's token."""
    return {"Authorization": f"Bearer {site.token}"}


def asked(server, method, path, has_token=True, **options):
    """Status and text of an answer; the path is sent unchanged."""

    async def ask():
        async with ClientSession(headers=bearer(server.site) if has_token else {}) as session:
            url = f"http://127.0.0.1:{server.port}{path}"
            async with session.request(method, url, allow_redirects=False, **options) as answer:
                if answer.content_type == "text/event-stream":
                    return answer.status, (await answer.content.readline()).decode()
                return answer.status, (await answer.read()).decode(errors="replace")

    return asyncio.run(ask())
