"""Moves money between keys of different regions by WATCH and MULTI until standard input ends.

Arguments: the number of accounts, then the stores' URLs. Prints the number of transfers; fails if a sum is not 0.
"""

import os
import random
import sys
import threading
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

ACCOUNTS = [f"c{part}~money" for part in range(int(sys.argv[1]))]
STORES = [
    redis.Redis.from_url(url, socket_timeout=3, socket_connect_timeout=1, retry=Retry(NoBackoff(), 0))
    for url in sys.argv[2:]
]
closing = threading.Event()
transfers = []


def transfer(pipeline):
    source, target = random.sample(ACCOUNTS, 2)
    pipeline.watch(source, target)
    left, there = int(pipeline.get(source) or 0), int(pipeline.get(target) or 0)
    amount = random.randint(1, 1000)
    pipeline.multi()
    pipeline.set(source, left - amount).set(target, there + amount).execute()
    transfers.append(amount)


def audit(pipeline):
    [balances] = pipeline.mget(ACCOUNTS).execute()
    if sum(int(balance or 0) for balance in balances) != 0:
        print(f"C6: the balances are {balances}", file=sys.stderr, flush=True)
        os._exit(1)


def attempt(job):
    try:
        with random.choice(STORES).pipeline() as pipeline:
            job(pipeline)
        return True
    except redis.RedisError:
        return False


def work():
    while not closing.wait(random.uniform(0, 0.15)):
        attempt(random.choice([transfer, transfer, transfer, audit]))


tellers = [threading.Thread(target=work) for _ in range(3)]
for teller in tellers:
    teller.start()
sys.stdin.read()
closing.set()
for teller in tellers:
    teller.join()
end = time.monotonic() + 60
while not attempt(audit):
    if time.monotonic() > end:
        sys.exit("C6: the accounts cannot be read a minute after the last fault")
    time.sleep(0.1)
print(len(transfers))
