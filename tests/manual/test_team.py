"""Runs "dfs for a team" as its people, and checks what each of them can do afterwards.

Alice's local IDs are Bob's on the server, and the reverse, so a confusion of the two shows.
"""

import json
import re
from dataclasses import dataclass
from typing import Any

from machines import Machine, Network
from pages import Page

DENIED = "Permission denied"


def invitation(output: str) -> dict[str, str]:
    """Return the replacement for the page's placeholder."""
    found = re.search(r"dfs-invite:\S+", output)
    assert found, output
    return {"dfs-invite:…": found[0]}


class Browser:
    """Signs in with a console link, and then sends the console's requests with its cookie."""

    def __init__(self, machine: Machine, output: str) -> None:
        link = re.search(r"https://\S+token=\S+", output)
        assert link, output
        cookies = machine.type("mktemp").strip()
        self.machine = machine
        self.curl = f"curl -sS --fail-with-body --insecure -b {cookies} -c {cookies}"
        page = machine.type(f"{self.curl} -L -o /dev/null -w '%{{url_effective}}' '{link[0]}'")
        self.api = f"{page}v1"

    def request(self, route: str, options: str = "") -> str:
        """Send a request that must succeed, and return the reply."""
        return self.machine.type(f"{self.curl} {options} '{self.api}/{route}'")

    def json(self, route: str) -> Any:
        """Fetch a JSON document."""
        return json.loads(self.request(route))

    def upload(self, path: str, text: str) -> None:
        """Create or replace a file."""
        self.request(f"files/{path}", f"-T {self.machine.file(text)}")

    def refused(self, route: str, status: int, options: str = "") -> None:
        """Send a request that must fail with this status."""
        self.machine.refused(f"{self.curl} {options} '{self.api}/{route}'", f"error: {status}")


@dataclass
class Team:
    """The server's root shell, and the interface that each person uses."""

    server: Machine
    alice: Machine
    bob: Machine
    carol: Browser

    def owners(self, path: str) -> str:
        """Return the owner, group and mode of a path, as the server has them."""
        return self.server.type(f"stat --printf '%U:%G %a' /mnt/dfs/{path}")


def check_project(team: Team) -> None:
    """Let everyone change the files of both others, and check that they stay with the group."""
    alice, bob, carol = team.alice, team.bob, team.carol
    carol.request("directories/project/figures", "-X POST")
    carol.upload("project/figures/list.txt", "Carol\n")
    assert carol.request("files/project/plan.txt") == "Plan\nReviewed by Bob\n"
    carol.upload("project/plan.txt", "Plan\nCarol\n")
    carol.upload("project/results/run.txt", "42\nCarol\n")
    carol.upload("project/results/old.txt", "withdrawn\n")
    files = "plan.txt results/run.txt figures/list.txt"
    alice.type(f"cd ~/dfs/project && echo Alice | tee -a {files} && touch figures/alice.txt")
    bob.type(f"dfs sync ~/project --once && cd ~/project && echo Bob | tee -a {files}")
    bob.type("rm results/old.txt figures/alice.txt && dfs sync ~/project --once")
    assert alice.type(f"tail -qn 3 {files}") == "Carol\nAlice\nBob\n" * 3
    assert alice.type("ls figures results") == "figures:\nlist.txt\n\nresults:\nrun.txt\n"
    for path, owner in zip(files.split(), ["alice", "bob", "carol"], strict=True):
        assert team.owners(f"project/{path}") == f"{owner}:lab 660"
    assert team.owners("project/results") == "bob:lab 2770"
    assert team.owners("project/figures") == "carol:lab 2770"

    # An editor replaces the file, and gives the new one the group and ACL of the old.
    alice.type("sed -i s/Carol/Done/ figures/list.txt")
    assert team.owners("project/figures/list.txt") == "alice:lab 660"
    carol.upload("project/figures/list.txt", "Carol again\n")
    assert re.search(r"alice +lab .* plan.txt", bob.type("dfs ls -l /project"))
    assert carol.json("stat/project/results/run.txt")["user"] == "bob"


def check_homes(team: Team) -> None:
    """Check that only its owner opens a home."""
    assert team.owners("home/alice/notes.txt") == "alice:alice 644"
    team.bob.type("echo Diary >~/diary.txt && dfs put ~/diary.txt /home/bob/")
    team.bob.refused("dfs cat /home/alice/notes.txt", "denied")
    team.alice.refused("cat ~/dfs/home/bob/diary.txt", DENIED)
    team.carol.refused("files/home/alice/notes.txt", 403)


def check_guest(guest: Browser) -> None:
    """Check that the guest reads the present files of one directory, and nothing else."""
    assert guest.request("files/run.txt") == "42\nCarol\nAlice\nBob\n"
    guest.refused("files/plan.txt", 404)
    guest.refused("files/run.txt", 403, "-X DELETE")
    guest.refused("trash/", 403)
    guest.refused("versions/run.txt", 403)


def mount_at_boot(team: Team, desktop: Machine, number: int) -> None:
    """Mount for Bob from fstab, with a second invitation."""
    [line] = invitation(
        team.server.type("dfs-server invite bob-boot --as bob --data /srv/dfs")
    ).values()
    desktop.type(f"dfs login '{line}' && mkdir /mnt/dfs")
    desktop.type(f"echo server:/ /mnt/dfs dfs uid={number},gid={number} >>/etc/fstab && mount -a")
    team.bob.type("echo Bye >>/mnt/dfs/project/plan.txt && echo Bye >/mnt/dfs/project/bye.txt")
    assert team.owners("project/bye.txt") == "bob:lab 660"
    desktop.user("visitor", number + 100).refused("cat /mnt/dfs/project/plan.txt", DENIED)


def check_departure(team: Team, bobs_browser: Browser) -> None:
    """Check that Bob has lost all access, and that the others continue with his files."""
    team.bob.refused("dfs cat /project/plan.txt", "revoked")
    # A mount can complete a call early until it notices.
    team.bob.eventually("! touch /mnt/dfs/project/late.txt")
    team.server.type("test ! -e /mnt/dfs/project/late.txt")
    bobs_browser.refused("files/project/plan.txt", 401)
    assert team.alice.type("cat ~/dfs/home/bob/diary.txt") == "Diary\n"
    team.alice.type("echo Alice >>~/dfs/project/results/run.txt")
    team.carol.upload("project/results/run.txt", "43\n")


def test_team_guide(network: Network) -> None:
    page = Page("docs/guide/team.md")
    server, laptop, desktop = map(network.installed, ["server", "laptop", "desktop"])
    for block in page.section("The server"):
        server.run(block)
    [invitations] = page.section("Invitations and homes")
    for_alice, for_bob = map(invitation, server.run(invitations))
    alices_id, bobs_id = (int(server.type(f"id -u {name}")) for name in ["bob", "alice"])
    alice, bob = laptop.user("ally", alices_id), desktop.user("robert", bobs_id)
    [mount], [sync] = page.section("With a mount"), page.section("With sync")
    alice.run(mount, for_alice)
    bob.run(sync, for_bob)
    [console], elsewhere = page.section("With the console"), laptop.user("kiosk", bobs_id + 100)
    team = Team(server, alice, bob, Browser(elsewhere, server.run(console)[-1]))
    check_project(team)
    check_homes(team)

    [guest_link] = page.section("A guest")
    guest = Browser(elsewhere, server.run(guest_link)[-1])
    check_guest(guest)

    mount_at_boot(team, desktop, bobs_id)
    bobs_browser = Browser(bob, server.type("dfs-server token --as bob --data /srv/dfs"))
    [departure] = page.section("Someone leaves")
    server.run(departure)
    check_departure(team, bobs_browser)
    assert guest.request("files/run.txt") == "43\n"
    server.type("dfs-server revoke --user alice --data /srv/dfs")
    guest.refused("files/run.txt", 401)
    page.assert_complete()
