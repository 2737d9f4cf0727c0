"""How the console reaches the browser: embedded in the server, and through nginx."""

import random

from playwright.sync_api import expect

from console import Console
from servers import REPOSITORY, Site, write_tree
from support import free_port


def test_server_embeds_every_asset(site: Site, console: Console) -> None:
    sources = REPOSITORY / "dfs-server/src/api/http/console"
    site.start()
    for path in sources.rglob("*"):
        if path.suffix in {".js", ".css", ".svg"}:
            response = console.page.request.get(f"{site.url}console/{path.relative_to(sources)}")
            assert response.body() == path.read_bytes(), path
    assert console.page.request.get(f"{site.url}console/missing.js").status == 404


def test_console_works_behind_the_documented_proxy(site: Site, console: Console) -> None:
    port = free_port()
    url = f"https://localhost:{port}/dfs"
    site.start(f"--http-public-url={url}")
    site.start_nginx(port)
    requests: list[str] = []
    console.page.on("request", lambda request: requests.append(request.url))
    console.page.goto(site.link)
    console.expect_text("This directory is empty")
    console.new_window(site.new_link("--as=daemon")).expect_user("daemon")

    # nginx decodes the path and encodes it again.
    name = "a #?%41+;ü"
    site.write(name, b"from another client")
    console.follow(name)
    console.expect_text("from another client")
    console.press("Escape")

    data = random.randbytes(24 << 20)
    local = write_tree(site.directory / "local", {"large": data})
    console.upload("Upload files", local / "large")
    console.expect_names(name, "large")
    assert console.download("Download large")[1].read_bytes() == data

    console.follow("Overview")
    expect(console.card("Free space")).to_contain_text("iB")
    console.click("Sign out")
    console.page.get_by_label("Token or console link").fill(site.token)
    console.click("Sign in")
    console.expect_user("root")
    assert all(cookie["path"].startswith("/dfs") for cookie in console.page.context.cookies())
    assert [request for request in requests if not request.startswith(f"{url}/")] == []

    site.server.kill()
    console.expect_text("The server is unreachable from the reverse proxy")
