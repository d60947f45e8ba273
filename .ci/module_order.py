"""Checks how the modules of a crate depend on each other. `check_workspace.py` runs it.

* The folders of the server and of the Redis port are layers: each imports only from those below it.
* No import cycle joins two top-level modules of the crates in `ACYCLIC`.
* An inherent `impl` is in the top-level module of its type. A method needs no import, so an `impl`
  in a higher layer would let a lower one call upwards unseen.
* A module with submodules is `x.rs` beside `x/`.
"""

import re
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

STORE = Path("store/server/src")
REDIS = Path("store/redis/src")

# From the bottom up. The folders of one layer do not import each other.
STORE_LAYERS = [
    {"context"},
    {"serve"},
    {"regions"},
    {"raw", "mvcc"},
    {"units"},
    {"archive"},
    {"backup", "feed"},
    {"process"},
]

REDIS_LAYERS = [
    {"limits", "protocol"},
    {"pubsub"},
    {"cluster", "clients", "discovery"},
    {"notifications"},
    {"plan"},
    {"execute"},
    {"connection"},
    {"server"},
]

ACYCLIC = [
    STORE,
    REDIS,
    Path("store/node/src"),
    Path("store/process/src"),
    Path("placement/src"),
    Path("client/ctl/console/src"),
    Path("client/ctl/transfer/src"),
    Path("client/ctl/cli/src"),
]

SOURCES = ["client", "placement", "proto", "store", "tests"]

USE = re.compile(r"\buse ((?:crate|super)::[^;]*);")
EXPORT = re.compile(r"^pub use (\w+)::([^;]*);", re.MULTILINE)
PATH = re.compile(r"\b(?:crate|super)(?:::\w+)+")
TYPE = re.compile(r"^(?:pub(?:\([\w: ]+\))? )?(?:struct|enum|trait) (\w+)", re.MULTILINE)
INHERENT_IMPL = re.compile(r"^impl(?!.* for )(?:<[^{]*?>)? (?:dyn )?(\w+)(?:<[^{]*>)? \{", re.MULTILINE)


def use_paths(tree: str) -> Iterator[str]:
    """Yields each path of a use tree such as `a::{b, c::{d, e}}`."""
    prefix, brace, rest = tree.strip().partition("{")
    if not brace:
        yield prefix
        return
    depth, start = 0, 0
    for at, character in enumerate(rest):
        depth += (character == "{") - (character == "}")
        if (character == "," and depth == 0) or depth < 0:
            if rest[start:at].strip():
                yield from (prefix + path for path in use_paths(rest[start:at]))
            start = at + 1


def sources(root: Path) -> Iterator[tuple[list[str], str]]:
    """Yields the module path and the code of each file below the crate root, without tests and comments."""
    for file in sorted(root.rglob("*.rs")):
        module = list(file.relative_to(root).with_suffix("").parts)
        if module not in (["lib"], ["main"]) and not any(part.endswith("tests") for part in module):
            yield module, re.sub(r"//.*", "", file.read_text()).split("\nmod tests {")[0]


def imports(root: Path) -> dict[str, set[str]]:
    """Returns the other top-level modules that each top-level module names, also through the crate root."""
    graph: dict[str, set[str]] = {module[0]: set() for module, _ in sources(root)}
    exported = {
        name: module
        for module, names in EXPORT.findall((root / "lib.rs").read_text())
        for name in re.findall(r"(\w+)(?=[,}]|$)", names)
        if name not in graph
    }
    for module, code in sources(root):
        paths = [path for tree in USE.findall(code) for path in use_paths(tree)] + PATH.findall(code)
        for path in paths:
            parts = re.findall(r"\w+", path)
            base = [] if parts[0] == "crate" else module[: len(module) - parts.count("super")]
            target = base + [part for part in parts if part not in ("crate", "super")]
            top = exported.get(target[0], target[0]) if target else module[0]
            if top in graph and top != module[0]:
                graph[module[0]].add(top)
    return graph


def check_layers(root: Path, layers: list[set[str]]) -> Iterator[str]:
    layer = {folder: number for number, folders in enumerate(layers) for folder in folders}
    for folder, imported in imports(root).items():
        if folder not in layer:
            yield f"{root}/{folder} is in no layer"
            continue
        for other in sorted(imported & layer.keys()):
            if layer[other] >= layer[folder]:
                yield f"{root}/{folder} may not import {other}"


def check_cycles(root: Path) -> Iterator[str]:
    try:
        TopologicalSorter(imports(root)).prepare()
    except CycleError as error:
        yield f"{root}: import cycle {' -> '.join(reversed(error.args[1]))}"


def check_impls(root: Path) -> Iterator[str]:
    types = {(module[0], name) for module, code in sources(root) for name in TYPE.findall(code)}
    for module, code in sources(root):
        for name in INHERENT_IMPL.findall(code):
            if (module[0], name) not in types:
                yield f"{root}/{'/'.join(module)}.rs: `impl {name}` belongs in the module of that type"


def breaches() -> Iterator[str]:
    """Yields one line for each violation."""
    yield from check_layers(STORE, STORE_LAYERS)
    yield from check_layers(REDIS, REDIS_LAYERS)
    for root in ACYCLIC:
        yield from check_cycles(root)
        yield from check_impls(root)
    for folder in SOURCES:
        for file in sorted(Path(folder).rglob("mod.rs")):
            if "target" not in file.parts:
                yield f"{file} should be {file.parent}.rs"
