"""Checks pipelines and commands on several keys across regions, until standard input ends.

Arguments: the number of parts of the key space, then the stores' URLs. Prints the number of pipelines that
succeeded. Fails if a read shows a part of a command, or a pipeline's write without an earlier one.
"""

import itertools
import os
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

PARTS = int(sys.argv[1])
TOGETHER = [f"c{part}~together" for part in range(PARTS)]
STORES = [
    redis.Redis.from_url(url, socket_timeout=3, socket_connect_timeout=1, retry=Retry(NoBackoff(), 0))
    for url in sys.argv[2:]
]
closing = threading.Event()
background = ThreadPoolExecutor(1)
numbers = itertools.count()
pipelines = []


def require(condition, violation):
    if not condition:
        print(violation, file=sys.stderr, flush=True)
        os._exit(1)


def write_together(store):
    if random.random() < 0.7:
        store.mset(dict.fromkeys(TOGETHER, next(numbers)))
    else:
        random.choice([store.delete, store.unlink])(*TOGETHER)


def read_together(store):
    values = store.mget(TOGETHER)
    require(len(set(values)) == 1, f"U1: MGET returns {values}")
    count = random.choice([store.exists, store.touch])(*TOGETHER)
    require(count in (0, PARTS), f"U1: {count} of {PARTS} keys exist")


def watch_pipeline(store):
    """Reads the keys of a pipeline while it runs. A long one changes region often enough to need locks."""
    number = next(numbers)
    keys = [f"c{random.randrange(PARTS)}~order-{number}-{step}" for step in range(random.choice([3, 16]))]
    pipeline = random.choice(STORES).pipeline(transaction=False)
    for key in keys:
        pipeline.set(key, number)
    running = background.submit(pipeline.execute, raise_on_error=False)
    states = []
    while not running.done():
        states.append(store.mget(keys))
    # A write that has failed has no place in the order.
    succeeded = [reply is True for reply in running.result()]
    for state in states:
        visible = [value is not None for value in itertools.compress(state, succeeded)]
        require(visible == sorted(visible, reverse=True), f"U7: {keys} are {state}")
    if all(succeeded):
        pipelines.append(number)
    store.delete(*keys)


def work(jobs):
    while not closing.wait(random.uniform(0, 0.3)):
        try:
            random.choice(jobs)(random.choice(STORES))
        except redis.RedisError:
            continue


mixes = [[write_together, read_together], [write_together, read_together], [watch_pipeline]]
workers = [threading.Thread(target=work, args=[jobs]) for jobs in mixes]
for worker in workers:
    worker.start()
sys.stdin.read()
closing.set()
for worker in workers:
    worker.join()
print(len(pipelines))
