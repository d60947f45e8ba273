"""Keeps a counter's newest numbers in one collection of each type, by a script, until standard input ends.

Arguments: the number of parts of the key space, then the URLs of the stores of both sites. Prints the number
of acknowledged scripts. Fails if a number is repeated, or if a collection differs from the counter.
"""

import os
import random
import sys
import threading
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

# Above 512 elements, a restore builds a collection in a draft.
WINDOW = 600
NAMES = ["counter", "list", "hash", "set", "zset", "stream"]
KEYS = [f"c{at % int(sys.argv[1])}~window-{name}" for at, name in enumerate(NAMES)]
STORES = [
    redis.Redis.from_url(url, socket_timeout=3, socket_connect_timeout=1, retry=Retry(NoBackoff(), 0))
    for url in sys.argv[2:]
]
ADVANCE = STORES[0].register_script("""
    local number = redis.call('INCR', KEYS[1])
    redis.call('RPUSH', KEYS[2], number)
    redis.call('HSET', KEYS[3], number, ARGV[2])
    redis.call('SADD', KEYS[4], number)
    redis.call('ZADD', KEYS[5], number, number)
    redis.call('XADD', KEYS[6], 'MAXLEN', ARGV[1], number .. '-0', 'number', number)
    local oldest = number - ARGV[1]
    if oldest > 0 then
        redis.call('LPOP', KEYS[2])
        redis.call('HDEL', KEYS[3], oldest)
        redis.call('SREM', KEYS[4], oldest)
        redis.call('ZREM', KEYS[5], oldest)
    end
    return number""")
closing = threading.Event()
acknowledged = [0]


def fail(problem):
    print(f"C6: {problem}", file=sys.stderr, flush=True)
    os._exit(1)


def advance(store):
    earlier = max(acknowledged)
    number = ADVANCE(KEYS, [WINDOW, os.urandom(random.choice([10, 100, 3000])).hex()], client=store)
    if number <= earlier or number in acknowledged:
        fail(f"the number {number} is repeated, or follows {earlier}")
    acknowledged.append(number)


def audit(store):
    earlier = max(acknowledged)
    with store.pipeline() as pipeline:
        pipeline.get(KEYS[0]).lrange(KEYS[1], 0, -1).hkeys(KEYS[2]).smembers(KEYS[3]).zrange(KEYS[4], 0, -1)
        counter, items, fields, members, scores, entries = pipeline.xrange(KEYS[5]).execute()
    counter = int(counter or 0)
    if counter < earlier:
        fail(f"the counter is {counter} after {earlier}")
    found = [
        list(map(int, items)),
        sorted(map(int, fields)),
        sorted(map(int, members)),
        list(map(int, scores)),
        [int(entry[b"number"]) for _, entry in entries],
    ]
    for key, numbers in zip(KEYS[1:], found, strict=True):
        if numbers != list(range(max(counter - WINDOW, 0) + 1, counter + 1)):
            fail(f"the counter is {counter}, and {key} has {numbers}")


def attempt(job, store):
    try:
        job(store)
    except redis.RedisError:
        return False
    return True


def work():
    # A client stays with its store until a command fails, and so finds the site that serves.
    store = random.choice(STORES)
    while not closing.wait(random.uniform(0, 0.3)):
        if not attempt(audit if random.random() < 0.05 else advance, store):
            store = random.choice(STORES)


workers = [threading.Thread(target=work) for _ in range(2)]
for worker in workers:
    worker.start()
sys.stdin.read()
closing.set()
for worker in workers:
    worker.join()
end = time.monotonic() + 60
while not attempt(audit, random.choice(STORES)):
    if time.monotonic() > end:
        fail("the collections cannot be read a minute after the last fault")
print(len(acknowledged) - 1)
