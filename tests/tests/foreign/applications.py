"""Runs RQ, django-redis and the rate limiters of `limits` through the stores at the given addresses."""

import math
import multiprocessing
import operator
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import chain

import limits
import redis
import rq
from django.conf import settings
from django.core.cache import caches

URLS = [f"redis://{address}" for address in sys.argv[1:]]


def on_all_stores(action):
    """Calls `action` with each URL from two threads, all at once."""
    with ThreadPoolExecutor(2 * len(URLS)) as pool:
        return list(pool.map(action, 2 * URLS))


def work_for_rq():
    rq.SimpleWorker(["sums"], connection=redis.Redis.from_url(URLS[-1])).work(logging_level="CRITICAL")


def check_rq():
    queue = rq.Queue("sums", connection=redis.Redis.from_url(URLS[0], socket_timeout=90))
    jobs = [queue.enqueue(math.factorial, number) for number in range(8)]
    dependent = queue.enqueue(math.gcd, 12, 18, depends_on=jobs[-2:])
    failing = queue.enqueue(operator.truediv, 1, 0, retry=rq.Retry(max=1))
    cancelled = queue.enqueue(math.factorial, 9)
    cancelled.cancel()
    assert (len(queue), dependent.get_status()) == (9, "deferred")

    worker = multiprocessing.get_context("fork").Process(target=work_for_rq)
    worker.start()
    try:
        assert dependent.latest_result(timeout=60)
        assert queue.enqueue(abs, -1).latest_result(timeout=60).return_value == 1
    finally:
        # RQ's own shutdown can wait a minute for its subscriber's thread, on Redis too.
        worker.kill()

    assert [job.return_value() for job in jobs] == [1, 1, 2, 6, 24, 120, 720, 5040]
    assert (dependent.return_value(), cancelled.return_value()) == (6, None)
    assert "ZeroDivisionError" in failing.latest_result().exc_string
    assert queue.failed_job_registry.get_job_ids() == [failing.id]
    assert (len(queue), queue.finished_job_registry.count) == (0, 10)


def check_django_redis():
    backend = "django_redis.cache.RedisCache"
    settings.configure(CACHES={url: {"BACKEND": backend, "LOCATION": f"{url}/1"} for url in URLS})
    cache = caches[URLS[0]]

    # If its script fails, `incr` falls back to GET and SET, and loses concurrent increments.
    cache.set("visits", 0, timeout=600)
    counts = on_all_stores(lambda url: [caches[url].incr("visits") for _ in range(20)])
    assert sorted(chain.from_iterable(counts)) == list(range(1, 20 * len(counts) + 1))
    assert 0 < cache.ttl("visits") <= 600

    def append_under_lock(url):
        with caches[url].lock("guard", timeout=600, sleep=0.02):
            caches[url].set("holders", [*caches[url].get("holders", []), url])

    on_all_stores(append_under_lock)
    assert sorted(cache.get("holders")) == sorted(2 * URLS)

    pages = {f"page:{number}": {"number": number} for number in range(600)}
    cache.set_many(pages)
    assert caches[URLS[-1]].get_many(pages) == pages
    assert cache.delete_pattern("page:1*", itersize=1000) == 111
    assert len(cache.keys("page:*")) == 489
    assert redis.Redis.from_url(URLS[0]).keys("*page:*") == [], "database 0 is separate"


def check_limiter(strategy):
    limit = limits.parse("25 per year")

    def admitted(url):
        limiter = strategy(limits.storage.storage_from_string(url))
        return sum(limiter.hit(limit, strategy.__name__) for _ in range(15))

    assert sum(on_all_stores(admitted)) == 25, strategy


check_rq()
check_django_redis()
for limiter_class in limits.strategies.STRATEGIES.values():
    check_limiter(limiter_class)
