"""tikv_python and redis-py over TLS, in the directory of the certificates. Arguments: placement, Redis port."""

import os
import sys

import redis
from tikv import RawClient, TLSConfig


def refused(call, words):
    try:
        found = call()
    except Exception as error:
        assert words in str(error), repr(error)
    else:
        sys.exit(f"served: {found!r}")


def connect(**identity):
    return redis.Redis("127.0.0.1", int(sys.argv[2]), ssl=True, ssl_ca_certs="ca.crt", **identity)


with RawClient([sys.argv[1]], tls=TLSConfig(ca="ca.crt", cert="writer.crt", key="writer.key")) as tikv:
    tikv.put(b"a/3", b"three")
    refused(lambda: tikv.get(b"b/1"), "lacks read")

for protocol in (2, 3):
    reader = connect(username="reader", password=os.environ["PASSWORD"], protocol=protocol)
    assert reader.get("a/3") == b"three"
    assert list(reader.scan_iter("a/*", count=1)) == [b"a/1", b"a/3"]
    refused(lambda: reader.set("a/3", "x"), "lacks write")
    assert connect(password=os.environ["TOKEN"], protocol=protocol).set("b/1", "x")

writer = connect(ssl_certfile="writer.crt", ssl_keyfile="writer.key")
long = os.urandom(4 << 20)
assert writer.set("a/long", long) and writer.get("a/long") == long
assert writer.acl_whoami() == "writer"
