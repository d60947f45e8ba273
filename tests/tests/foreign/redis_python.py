"""What redis-py does with a store by default: its pipelines are transactions, its locks are scripts. The address is host:port."""

import sys

import redis

# A loaded machine may be slow; nothing here is about speed.
PATIENCE = 60.0


def check(found, expected, what):
    if found != expected:
        sys.exit(f"{what}: found {found!r}, expected {expected!r}")


def refused(kind, call, what):
    try:
        answer = call()
    except kind as error:
        return str(error)
    sys.exit(f"{what}: {answer!r}")


def pipelines(client):
    # These lie in one region.
    answers = client.pipeline().incr("k021").set("k022", "1").expire("k021", 1000).mget("k021", "k022").execute()
    check(answers, [1, True, True, [b"1", b"1"]], "a transaction")
    apart = client.pipeline().get("k021").set("k150", "1").execute()
    check(apart, [b"1", True], "a transaction over two regions")
    check(client.getdel("k150"), b"1", "its write")
    check(client.pipeline(transaction=False).incr("k021").get("k021").execute(), [2, b"2"], "a plain pipeline")


def watches(client, other):
    with client.pipeline() as pipeline:
        pipeline.watch("k021")
        before = int(pipeline.get("k021"))
        other.incr("k021")
        pipeline.multi()
        pipeline.set("k021", before + 1)
        refused(redis.WatchError, pipeline.execute, "another client's write was lost")
    client.transaction(lambda pipeline: pipeline.multi() or pipeline.set("k021", "10"), "k021")
    check(client.get("k021"), b"10", "after a watched transaction")


def locks(client, other):
    held = client.lock("k023", timeout=1000)
    check(held.acquire(blocking=False), True, "a free lock")
    check(other.lock("k023").acquire(blocking=False), False, "a lock that is held")
    check(held.extend(1000), True, "a longer lock")
    check(1900 < client.ttl("k023") <= 2000, True, "the time of the longer lock")
    check(held.reacquire(), True, "a renewed lock")
    check(900 < client.ttl("k023") <= 1000, True, "the time of the renewed lock")
    held.release()
    check(client.exists("k023"), 0, "a released lock")
    refused(redis.exceptions.LockError, held.release, "a lock was released twice")
    check(held.acquire(blocking=False), True, "the lock again")
    client.set("k023", "of another")
    refused(redis.exceptions.LockNotOwnedError, held.release, "another's lock was released")
    check(client.getdel("k023"), b"of another", "another's lock")


def notifications(client):
    client.config_set("notify-keyspace-events", "Egx")
    check(client.config_get("notify-*"), {"notify-keyspace-events": "gxE"}, "the setting")
    with client.pubsub() as events:
        events.subscribe("__keyevent@0__:del", "__keyevent@0__:expired")
        for _ in range(2):
            check(events.get_message(timeout=PATIENCE)["type"], "subscribe", "a confirmation")
        client.set("session", "", ex=1000)
        client.delete("session")
        client.set("session", "", px=20)
        for channel in (b"__keyevent@0__:del", b"__keyevent@0__:expired"):
            message = events.get_message(timeout=PATIENCE)
            check((message["channel"], message["data"]), (channel, b"session"), "a notification")


def cache_of_django(address):
    from django.conf import settings
    from django.core.cache import caches

    backend = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"redis://{address}"}
    settings.configure(CACHES={"default": backend})
    cache = caches["default"]
    cache.set("page", {"title": "home"}, timeout=1000)
    check(cache.get("page"), {"title": "home"}, "a cached object")
    check(cache.add("page", "other"), False, "an added key that exists")
    check(cache.get_or_set("count", 1), 1, "a default")
    check(cache.incr("count", 4), 5, "a count")
    check(cache.touch("count", 1000), True, "a touched key")
    cache.set_many({"one": 1, "two": 2}, timeout=1000)
    check(cache.get_many(["one", "two", "three"]), {"one": 1, "two": 2}, "several keys")
    cache.delete_many(["one", "two", "count"])
    check(cache.delete("page"), True, "a removed key")
    refused(redis.ResponseError, cache.clear, "all keys of the cluster were removed")


host, port = sys.argv[1].rsplit(":", 1)
client, other = (redis.Redis(host=host, port=int(port), socket_timeout=PATIENCE) for _ in range(2))
notifications(client)
pipelines(client)
watches(client, other)
locks(client, other)
check(client.delete("k021", "k022"), 2, "the removed keys")
cache_of_django(sys.argv[1])
