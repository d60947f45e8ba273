#!/usr/bin/env python3
"""Checks the crates that a dependent of tinykv-client builds.

* There are at most CRATES_MAX of them.
* The README of each of TinyKV's has no relative link, which would be dead in a registry.

With `--package`, also packages TinyKV's crates and builds each from its archive.
Exits with 1 and one line per violation.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

# The parser of certificates accounts for about 20, and etcd-client with TLS has 103.
CRATES_MAX = 120

LINK = re.compile(r"\]\((?!https://|#)([^)]*)\)")


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked"], text=True)


def main() -> None:
    tree = cargo("tree", "--package", "tinykv-client", "--edges", "normal,build", "--prefix", "none")
    crates = {tuple(line.split()[:2]) for line in tree.splitlines()}
    names = {name for name, _ in crates}
    members = json.loads(cargo("metadata", "--no-deps", "--format-version", "1"))["packages"]
    own = [package for package in members if package["name"] in names]
    violations = []
    if len(crates) > CRATES_MAX:
        violations.append(f"a dependent builds {len(crates)} crates; the limit is {CRATES_MAX}")
    for package in own:
        readme = Path(package["manifest_path"]).parent / package["readme"]
        links = LINK.findall(readme.read_text())
        violations.extend(f"{package['name']}: its README links to {link}" for link in links)
    if "--package" in sys.argv:
        cargo("package", "--allow-dirty", *(f"--package={package['name']}" for package in own))
    print(*violations, f"{len(crates)} crates, {len(violations)} violations", sep="\n")
    sys.exit(1 if violations else 0)


if __name__ == "__main__":
    main()
