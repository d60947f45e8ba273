#!/usr/bin/env python3
"""Holds the workspace against its rules: who may depend on whom, licences, what cores may not name,
what can be published, the order of modules, and that no code is kept for old programs.

Reads `cargo metadata` and the sources; installs nothing. Exits 1 with one line per breach.
"""

import json
import pathlib
import re
import subprocess
import sys

sys.dont_write_bytecode = True
import module_order

EDGES = {
    "tinykv-keys": set(),
    "tinykv-env": set(),
    "tinykv-sync": set(),
    "tinykv-raft": set(),
    "tinykv-proto": set(),
    "tinykv-checker": set(),
    "tinykv-tls": set(),
    "tinykv-access": {"keys"},
    "tinykv-lsm": {"env", "sync"},
    "tinykv-wal": {"env", "raft"},
    "tinykv-engine": {"env", "sync", "wal", "lsm", "raft"},
    "tinykv-replica": {"raft", "wal", "lsm", "keys"},
    "tinykv-process": {"env", "proto", "tls", "access"},
    "tinykv-node": {"process", "replica", "engine", "wal", "lsm", "raft", "env", "proto", "tls", "access"},
    "tinykv-client": {"proto", "keys", "tls", "command"},
    "tinykv-backup": {"client", "proto", "keys", "tls"},
    "tinykv-archive": {"backup", "command", "proto", "keys"},
    "tinykv-transaction": {"keys"},
    "tinykv-command": {"keys", "transaction"},
}
BELOW_NODE = {"node"} | EDGES["tinykv-node"]
EDGES["tinykv-redis"] = {"client", "command", "keys", "process", "env", "tls", "access", "types", "lua"}
EDGES["tinykv-machine"] = {"command", "transaction", "replica", "lsm", "raft", "keys", "env"}
EDGES["tinykv-offline"] = BELOW_NODE | {"machine", "command", "transaction", "keys", "types"}
EDGES["tinykv-store-server"] = BELOW_NODE | {"machine", "keys", "client", "command", "transaction", "backup"}
EDGES["tinykv-store-server"] |= {"redis", "types", "lua", "archive"}
EDGES["tinykv-placement-server"] = BELOW_NODE | {"keys"}
EDGES["tinykv-store"] = {"store-server", "backup"}
EDGES["tinykv-placement"] = {"placement-server", "process", "proto", "keys"}
EDGES["tinykv-records"] = {"command", "types", "keys"}
EDGES["tinykv-console"] = {"records", "access", "backup", "tls", "client", "proto", "keys"}
EDGES["tinykv-transfer"] = {"console", "records", "client", "command", "redis", "types", "keys"}
EDGES["tinykv-transfer"] |= {"offline", "machine", "backup", "proto"}
EDGES["tinykv-cli"] = {"console", "records", "transfer", "access", "backup", "tls", "checker"}
EDGES["tinykv-cli"] |= {"client", "proto", "keys", "process", "offline", "placement-server", "archive"}
EDGES["tinykv-ctl"] = {"cli", "store-server", "placement-server", "backup", "proto"}
# Only the tests of tinykv-types can use tinykv-lua, because Cargo refuses any other cycle.
EDGES["tinykv-types"] = {"command", "keys", "lua"}
EDGES["tinykv-lua"] = {"types"}
for may_depend in EDGES.values():
    may_depend.add("mutants")
EDGES["tinykv-mutants"] = set()
PRODUCT = {name.removeprefix("tinykv-") for name in EDGES}
EDGES["tinykv-build-id"] = set()
EDGES["tinykv-test-environment"] = set()
EDGES["tinykv-proto-generator"] = set()
EDGES["tinykv-isolation"] = {"env", "client"}
EDGES["tinykv-sim"] = PRODUCT | {"isolation"}
EDGES["tinykv-harness"] = PRODUCT | {"isolation"}
EDGES["tinykv-lab"] = PRODUCT | {"sim", "harness"}
EDGES["tinykv-tests"] = PRODUCT | {"isolation", "harness"}
for program in ("store", "placement", "ctl", "lab"):
    EDGES[f"tinykv-{program}"] |= {"build-id", "process"}

# Code of the store once more, on shuttle's locks instead of real ones: nobody else may use these.
EDGES["tinykv-sync-shuttle"] = set()
EDGES["tinykv-lsm-shuttle"] = {"env", "mutants", "sync-shuttle"}
EDGES["tinykv-engine-shuttle"] = {"env", "wal", "raft", "sync-shuttle", "lsm-shuttle"}

# What may not even be reached through others (normal and build dependencies).
UNREACHABLE = {
    "tinykv-keys": {"tokio", "tonic", "prost"},
    "tinykv-access": {"tokio", "tonic", "prost"},
    "tinykv-raft": {"tokio", "tonic", "prost"},
    "tinykv-replica": {"tokio", "tonic", "prost"},
    "tinykv-transaction": {"tokio", "tonic", "prost"},
    "tinykv-command": {"tokio", "tonic", "prost"},
    "tinykv-types": {"tokio", "tonic", "prost"},
    "tinykv-machine": {"tokio", "tonic", "prost"},
    "tinykv-lsm": {"tokio", "tonic", "prost"},
    "tinykv-wal": {"tokio", "tonic", "prost"},
    "tinykv-engine": {"tokio", "tonic", "prost"},
    "tinykv-redis": {"tinykv-raft", "tinykv-lsm"},
}

PURE = r"std::fs|std::thread|std::net|Instant::now|SystemTime|\bHashMap\b|\bHashSet\b|\brand::"
SHELLED = r"std::fs|std::thread::(spawn|sleep)|std::net|Instant::now|SystemTime|\brand::"
BANNED = {
    "proto/keys/src": PURE,
    "store/process/access/src": PURE,
    "store/raft/src": PURE,
    "store/node/replica/src": PURE,
    "store/machine/transaction/src": PURE,
    "store/machine/command/src": PURE,
    "store/redis/types/src": PURE,
    "store/machine/src": PURE,
    "store/engine/lsm/src": SHELLED,
    "store/engine/wal/src": SHELLED,
    "store/engine/src": SHELLED,
}

LICENCES = {
    "0BSD", "Apache-2.0", "Apache-2.0 WITH LLVM-exception", "BSD-2-Clause", "BSD-3-Clause",
    "BSL-1.0", "CC0-1.0", "ISC", "MIT", "MIT-0", "Unicode-3.0", "Unlicense", "Zlib",
}


def allowed(expression):
    """Evaluates an SPDX expression: OR needs one side, AND both."""
    expression = expression.replace("/", " OR ").replace("(", " ( ").replace(")", " ) ")
    tokens = re.sub(r"\s+WITH\s+", "~WITH~", expression).split()

    def either():
        value = both()
        while tokens and tokens[0] == "OR":
            tokens.pop(0)
            value = both() or value
        return value

    def both():
        value = one()
        while tokens and tokens[0] == "AND":
            tokens.pop(0)
            value = one() and value
        return value

    def one():
        token = tokens.pop(0)
        if token == "(":
            value = either()
            tokens.pop(0)
            return value
        return token.replace("~WITH~", " WITH ") in LICENCES

    return either()


def reachable(start, resolve):
    seen, queue = set(), [start]
    while queue:
        for dep in resolve[queue.pop()]["deps"]:
            if any(kind["kind"] != "dev" for kind in dep["dep_kinds"]) and dep["pkg"] not in seen:
                seen.add(dep["pkg"])
                queue.append(dep["pkg"])
    return seen


def unpublishable(package, packages):
    """Why a crate that is to be published cannot be, as far as that shows without packaging it."""
    if not package["description"]:
        yield "it has no description"
    private = {other["name"] for other in packages if other["publish"] == []}
    for dependency in package["dependencies"]:
        if dependency["kind"] != "dev" and dependency["name"] in private:
            yield f"it depends on {dependency['name']}, which is not published"
        if dependency["kind"] != "dev" and dependency["req"] == "*":
            yield f"it depends on {dependency['name']} without a version"


def code_for_old_programs():
    """Yields the modules named `legacy`, and the gates of cluster versions below the newest."""
    for folder in module_order.SOURCES:
        for path in sorted(pathlib.Path(folder).rglob("legacy.rs")):
            yield f"{path}: name the module for what it does, or delete it"
    version = pathlib.Path("store/process/src/version.rs").read_text()
    newest = int(re.search(r"const CLUSTER_VERSION_MAX: u32 = (\d+);", version)[1])
    gates = pathlib.Path("proto/keys/src/cluster_version.rs")
    for name, number in re.findall(r"const (\w+): u32 = (\d+);", gates.read_text()):
        if int(number) < newest:
            yield f"{gates}: {name} is below version {newest}; delete it and its checks"


def main():
    host = re.search(r"host: (\S+)", subprocess.check_output(["rustc", "-vV"], text=True))[1]
    metadata = json.loads(subprocess.check_output(
        ["cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", host]))
    packages = {package["id"]: package for package in metadata["packages"]}
    resolve = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    breaches = [*module_order.breaches(), *code_for_old_programs()]
    for member in metadata["workspace_members"]:
        name = packages[member]["name"]
        if name not in EDGES:
            breaches.append(f"{name}: not in the table of crate edges")
            continue
        for dependency in packages[member]["dependencies"]:
            other = dependency["name"]
            if (other, dependency["kind"]) == ("tinykv-test-environment", "dev"):
                continue
            if other.startswith("tinykv-") and other.removeprefix("tinykv-") not in EDGES[name]:
                breaches.append(f"{name} may not depend on {other}")
        if packages[member]["publish"] != []:
            reasons = unpublishable(packages[member], packages.values())
            breaches.extend(f"{name} cannot be published: {reason}" for reason in reasons)
        for feature, enables in packages[member]["features"].items():
            if "tinykv-mutants/planted" in enables and (name, feature) != ("tinykv-lab", "mutants"):
                breaches.append(f"{name}: its feature {feature} may not plant mutants")
        if name == "tinykv-mutants" and resolve[member]["features"]:
            breaches.append("mutants can be planted although nobody asked for it")
        names = {packages[package]["name"] for package in reachable(member, resolve)}
        if "shuttle" in names and not name.endswith("-shuttle"):
            breaches.append(f"{name} may not run on shuttle's locks")
        for other in sorted(names & UNREACHABLE.get(name, set())):
            breaches.append(f"{name} may not reach {other}")
    for package in packages.values():
        if not allowed(package["license"] or "none"):
            breaches.append(f"{package['name']}: licence {package['license']} is not on the list")
    for folder, pattern in BANNED.items():
        for path in sorted(pathlib.Path(folder).rglob("*.rs")):
            if "tests" in path.parts or path.name.startswith("tests"):
                continue
            for number, line in enumerate(path.read_text().splitlines(), 1):
                code = line.split("//")[0]
                if re.search(pattern, code):
                    breaches.append(f"{path}:{number}: not in a core: {line.strip()}")
    for breach in breaches:
        print(breach)
    print(f"{len(metadata['workspace_members'])} crates, {len(packages)} packages, "
          f"{len(breaches)} breaches")
    sys.exit(1 if breaches else 0)


if __name__ == "__main__":
    main()
