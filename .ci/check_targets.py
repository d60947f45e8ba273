#!/usr/bin/env python3
"""Checks the rules that keep builds short and keep every test running.

* A library or program without tests has no test harness, and one with tests has a harness.
* Every package but the test tools is a default member, so `cargo test` covers it.
* Tests enable no further features in the dependencies of tinykv-ctl. Otherwise `cargo run`,
  `cargo test` and the steps of the gate would each compile the product again.

Exits with 1 and one line per violation.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

# .ci/long runs the tests of lab and of the shuttle crates, and .ci/run those of the others.
TEST_TOOLS = {
    "tinykv-engine-shuttle",
    "tinykv-harness",
    "tinykv-lab",
    "tinykv-lsm-shuttle",
    "tinykv-proto-generator",
    "tinykv-sim",
    "tinykv-sync-shuttle",
}

TEST = re.compile(r"#\[(tokio::)?test\b")
FENCE = re.compile(r"^\s*//[/!] ```(.*)$", re.MULTILINE)
RUST_FENCES = {"", "rust", "no_run", "should_panic", "compile_fail"}


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked"], text=True)


def has_doctests(source: str) -> bool:
    opening_fences = FENCE.findall(source)[::2]
    return "doc = include_str!" in source or not RUST_FENCES.isdisjoint(opening_fences)


def check_harnesses(package: dict[str, Any]) -> Iterator[str]:
    for target in package["targets"]:
        root = Path(target["src_path"])
        name = f"{package['name']}: {target['name']}"
        if target["kind"] == ["bin"] and target["test"] != bool(TEST.search(root.read_text())):
            yield f"{name} needs `test = {str(not target['test']).lower()}` under [[bin]]"
        # Other packages run the tests in the sources of these.
        if target["kind"] != ["lib"] or package["name"].endswith(("-shuttle", "-sim")):
            continue
        sources = [path.read_text() for path in root.parent.rglob("*.rs")]
        needed = {
            "test": any(TEST.search(source) for source in sources),
            "doctest": any(has_doctests(source) for source in sources),
        }
        for key, is_needed in needed.items():
            if target[key] != is_needed:
                yield f"{name} needs `{key} = {str(is_needed).lower()}` under [lib]"


def features(*selection: str) -> set[str]:
    """Returns a line with the name, version and features of each package that a selection compiles."""
    tree = cargo("tree", "--prefix", "none", "--format", "{p} [{f}]", *selection)
    return {line.removesuffix(" (*)") for line in tree.splitlines()}


def check_features(edges: str) -> Iterator[str]:
    """Compares the product's packages with the tests', following the given edges of `cargo tree`."""
    product = features("--package", "tinykv-ctl", "--edges", edges)
    everything = features("--workspace", "--features", "tinykv-tests/cluster", "--edges", f"{edges},dev")
    for line in sorted(product - everything):
        package = line.partition(" [")[0]
        wider = [other for other in everything if other.startswith(f"{package} [")]
        yield f"tests turn {line} into {' or '.join(wider)}: enable that in client/ctl/Cargo.toml"


def main() -> None:
    metadata = json.loads(cargo("metadata", "--no-deps", "--format-version", "1"))
    # Macros and build scripts have their own copy of a package, which can hide a change of the linked one.
    violations = sorted({*check_features("normal,build"), *check_features("normal,no-proc-macro")})
    for package in metadata["packages"]:
        violations.extend(check_harnesses(package))
        if (package["id"] in metadata["workspace_default_members"]) == (package["name"] in TEST_TOOLS):
            violations.append(f"{package['name']} must be either a default member or a test tool")
    print(*violations, f"{len(metadata['packages'])} packages, {len(violations)} violations", sep="\n")
    sys.exit(1 if violations else 0)


if __name__ == "__main__":
    main()
