#!/usr/bin/env python3
"""Limits the machine code of each crate of the product, and prints its production lines.

Compile time follows the amount of machine code, which is the same in every run. The sizes are those of a
development build, and tests/code_sizes.json has their baseline in KiB. `--renew` saves the current ones.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

BASELINE = Path("tests/code_sizes.json")

# A crate may exceed its baseline by the larger of these.
SLACK_PERCENT = 10
SLACK_KIB = 32


def libraries() -> Iterator[tuple[str, Path, str]]:
    """Builds the product, and yields the name, the source folder and the archive of each library."""
    command = ["cargo", "build", "--locked", "-p", "tinykv-ctl", "--message-format=json-render-diagnostics"]
    for message in map(json.loads, subprocess.check_output(command, text=True).splitlines()):
        if message["reason"] == "compiler-artifact" and message["target"]["name"].startswith("tinykv_"):
            target = message["target"]
            yield target["name"], Path(target["src_path"]).parent, message["filenames"][0]


def machine_code_kib(archive: str) -> int:
    sections = subprocess.check_output(["size", "-A", archive], text=True)
    return sum(map(int, re.findall(r"^\.text\S* +(\d+)", sections, re.MULTILINE))) // 1024


def production_lines(folder: Path) -> int:
    """Counts the lines of a crate, with comments, but without tests and generated code."""
    lines = 0
    for file in folder.rglob("*.rs"):
        module = file.relative_to(folder).with_suffix("").parts
        if not any(part.endswith(("tests", "generated")) for part in module):
            lines += file.read_text().split("#[cfg(test)]\nmod tests {")[0].count("\n")
    return lines


def main() -> None:
    crates = sorted(libraries())
    sizes = {name: machine_code_kib(archive) for name, _, archive in crates}
    lines = {name: production_lines(folder) for name, folder, _ in crates}
    if sys.argv[1:] == ["--renew"]:
        BASELINE.write_text(json.dumps(sizes, indent=2) + "\n")
    baseline: dict[str, int] = json.loads(BASELINE.read_text())
    too_large = []
    print(f"{'crate':20}{'lines':>8}{'KiB':>8}{'limit':>8}")
    for name, size in sizes.items():
        stored = baseline.get(name, 0)
        limit = stored + max(stored * SLACK_PERCENT // 100, SLACK_KIB)
        print(f"{name:20}{lines[name]:8}{size:8}{limit:8}")
        if size > limit:
            too_large.append(name)
    print(f"{'all':20}{sum(lines.values()):8}{sum(sizes.values()):8}")
    if too_large:
        page = "docs/contributing/profiling.md#machine-code"
        sys.exit(f"too much machine code in {', '.join(too_large)}; see {page}")


if __name__ == "__main__":
    main()
