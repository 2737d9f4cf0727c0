"""Runs Samba's own tests on dfs and on the local disk, with shares based on the guide's."""

import re

from machines import Machine
from office import OFFICE, Office
from pages import Page
from test_samba import PASSWORD, smbclient, start_samba

# The suites for oplocks, leases and durable handles are absent, because the guide disables those.
# smb2.notify hangs, also on a local disk. smb2.dir runs in parts to stay within the time limit,
# without large-files, which takes minutes on the debug build.
SMB2 = """acls compound connect create delete-on-close-perms fileid getinfo ioctl lock read rename
    rw setinfo sharemode streams timestamps
    dir.find dir.fixed dir.one dir.many dir.modify dir.sorted"""
SUITES = [f"smb2.{name}" for name in SMB2.split()] + ["vfs.fruit"]
SHARES = {"dfs": f"{OFFICE}/alice", "disk": "/srv/alice"}
# Most tests ask for full control of their files, which Samba grants only with the execute bit or a
# Windows ACL. Without these additions, half of the tests fail on both shares at the first open.
FULL_CONTROL = """
create mask = 0770
map archive = yes
vfs objects = shadow_copy2 catia fruit streams_xattr acl_xattr
"""
SUITE_SECONDS = 170
RESULT = re.compile(r"^(success|failure|error|skip): (.*?)(?: \[)?$", re.MULTILINE)


def run_suite(gateway: Machine, suite: str) -> dict[str, dict[str, str]]:
    """Run a suite on both shares concurrently, and return each share's result for each test."""
    for share, path in SHARES.items():
        options = f"-U alice%{PASSWORD} --option=torture:localdir={path} --seed 1"
        run = f"timeout {SUITE_SECONDS} smbtorture //gateway/{share} {options} {suite}"
        gateway.type(f"find {path} -mindepth 1 -delete")
        gateway.type(f"({run}; echo status $?) &>{share}.out &")
    gateway.type("wait")
    results = {}
    for share in SHARES:
        output = gateway.type(f"cat {share}.out")
        assert output.endswith(("status 0\n", "status 1\n")), f"{suite} did not finish on {share}"
        results[share] = {f"{suite}.{test}": result for result, test in RESULT.findall(output)}
    return results


def test_what_passes_on_the_disk_passes_on_dfs(office: Office) -> None:
    gateway = office.gateway
    start_samba(gateway, Page("docs/guide/samba.md"))
    gateway.type("cd /srv && install -d -o alice -g alice -m 700 alice")
    # Most of vfs.fruit requires this option, which Samba disables by default.
    gateway.type("sed -i '/^.global.$/a fruit:copyfile = yes' /etc/samba/smb.conf")
    for share, path in SHARES.items():
        section = gateway.file(f"[{share}]\ncopy = office\npath = {path}{FULL_CONTROL}")
        gateway.type(f"cat {section} >>/etc/samba/smb.conf")
    gateway.type("service smbd restart")
    gateway.eventually(smbclient("alice", "ls"))

    results: dict[str, dict[str, str]] = {share: {} for share in SHARES}
    for suite in SUITES:
        for share, tests in run_suite(gateway, suite).items():
            assert tests, f"{suite} ran no test on {share}"
            results[share] |= tests
    passed = {
        share: {test for test, result in tests.items() if result == "success"}
        for share, tests in results.items()
    }
    for share in SHARES:
        print(f"{share}: {len(passed[share])} of {len(results[share])} tests pass")
    assert len(passed["disk"]) > len(results["disk"]) * 2 / 3
    assert passed["disk"] - passed["dfs"] == set()
