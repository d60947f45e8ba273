#!/usr/bin/env python3
"""Records the replies of `redis-server` 7.0 in the corpus files beside this script.

A script is one line, in which `⏎` is a line break. The next line is `=> ` and its RESP3 reply, with `|`
for CRLF and `<sha>` for the script's id. To add a case, add its script and run this program.
"""

import hashlib
import socket
import subprocess
import tempfile
from pathlib import Path
from typing import BinaryIO, cast

# The mock host in src/tests.rs has the same data.
SETUP = ["HELLO 3", "HSET hash f v", "SADD set m", "ZADD zset 1.5 m", "RPUSH list a b"]


def read(server: BinaryIO) -> bytes:
    line = server.readline()
    if line[0] in b"$=":
        return line + server.read(int(line[1:]) + 2)
    if line[0] in b"*~%":
        count = int(line[1:]) * (2 if line.startswith(b"%") else 1)
        return line + b"".join(read(server) for _ in range(count))
    return line


def call(server: BinaryIO, *words: bytes) -> bytes:
    server.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words))
    server.flush()
    return read(server)


def record(server: BinaryIO, path: Path) -> None:
    cases = []
    for line in path.read_text().splitlines():
        if line and not line.startswith("=> "):
            script = line.replace("⏎", "\n").encode()
            reply = call(server, b"EVAL", script, b"2", b"k1", b"k2", b"a1", b"42")
            reply = reply.replace(hashlib.sha1(script).hexdigest().encode(), b"<sha>")
            text = "".join(chr(b) if 32 <= b < 127 else f"\\x{b:02x}" for b in reply.replace(b"\r\n", b"|"))
            cases.append(f"{line}\n=> {text}\n")
    path.write_text("".join(cases))


def main() -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with (
        tempfile.TemporaryDirectory() as folder,
        subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE) as process,
    ):
        try:
            assert process.stdout and any(b"Ready to accept" in line for line in process.stdout)
            server = cast(BinaryIO, socket.create_connection(("127.0.0.1", port)).makefile("rwb"))
            for words in SETUP:
                call(server, *words.encode().split())
            for path in sorted(Path(__file__).parent.glob("*.txt")):
                record(server, path)
        finally:
            process.kill()


if __name__ == "__main__":
    main()
