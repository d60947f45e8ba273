"""Runs Celery with Sentinel, or redis-py in cluster mode, by the protocol of reconnect.rs."""

import itertools
import multiprocessing
import os
import sys
import threading
import time

from celery import Celery
from kombu.exceptions import OperationalError
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import RedisClusterException, RedisError

INTERVAL_SECONDS = 0.02
# On a slow machine, the queue would otherwise grow faster than the worker empties it.
BACKLOG_MAX = 10

application, addresses, timeout = sys.argv[1], sys.argv[2].split(","), int(sys.argv[3])


def report(event, number):
    # One write keeps the lines of several processes apart.
    os.write(1, f"{event} {number} {time.monotonic_ns() // 1_000_000}\n".encode())


def exit_with_parent():
    multiprocessing.parent_process().join()
    os._exit(1)


def celery():
    app = Celery("jobs", broker=";".join(f"sentinel://{address}" for address in addresses))
    app.conf.task_acks_late = True
    app.conf.broker_transport_options = {
        "master_name": "mymaster",
        "socket_timeout": timeout,
        "health_check_interval": timeout,
        "sentinel_kwargs": {"socket_timeout": timeout / 6},
    }

    room = multiprocessing.Semaphore(BACKLOG_MAX)

    @app.task(name="echo")
    def echo(number):
        report("completed", number)
        room.release()

    def work():
        threading.Thread(target=exit_with_parent, daemon=True).start()
        app.worker_main(["--quiet", "worker", "--pool=solo", "--without-mingle"])

    def add(number):
        echo.delay(number)
        report("added", number)
        # A job that a kill has lost never returns its place.
        room.acquire(timeout=2)

    multiprocessing.get_context("fork").Process(target=work, daemon=True).start()
    return add


def redis_py():
    nodes = [ClusterNode(host, int(port)) for host, port in (it.split(":") for it in addresses)]
    client = RedisCluster(startup_nodes=nodes, socket_timeout=timeout)
    unread = []

    def add(number):
        client.hset(f"redis-py:{number}", "field", number)
        report("added", number)
        unread.append(number)
        while unread:
            if client.hexists(f"redis-py:{unread[0]}", "field"):
                report("completed", unread[0])
            unread.pop(0)

    return add


def main():
    add = celery() if application == "Celery" else redis_py()
    for number in itertools.count():
        try:
            add(number)
        except (OperationalError, RedisClusterException, RedisError) as error:
            print(repr(error), file=sys.stderr)
        time.sleep(INTERVAL_SECONDS)


main()
