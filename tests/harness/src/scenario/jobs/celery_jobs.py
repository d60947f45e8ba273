"""Sends Celery tasks to its own workers and collects their results, by the protocol of driver.rs."""

import multiprocessing
import os
import sys
import threading
from collections import deque

import redis
from celery import Celery, signals

WORKERS = 2
UNFINISHED_MAX = 64
TIMEOUT_SECONDS = 60

url = f"redis://{sys.argv[1]}/0"
app = Celery("jobs", broker=url, backend=url)
# Celery would hide a failed send by repeating it.
app.conf.update(task_acks_late=True, task_publish_retry=False)


def report(line):
    # One write keeps the lines of several processes apart.
    os.write(1, f"{line}\n".encode())


@app.task(name="echo")
def echo(number):
    report(f"started {number}")
    return number


def exit_with_parent():
    multiprocessing.parent_process().join()
    os._exit(1)


def work(name, ready):
    threading.Thread(target=exit_with_parent, daemon=True).start()
    signals.worker_ready.connect(lambda **_: ready.release(), weak=False)
    app.worker_main(["--quiet", "worker", "--pool=solo", "--without-mingle", f"--hostname={name}"])


def run_batch(numbers):
    unfinished = deque()
    for number in numbers:
        # Each priority has its own list, and a worker waits for all of them in one BRPOP.
        unfinished.append((number, echo.apply_async([number], priority=number % 2 * 3)))
        report(f"added {number}")
        while len(unfinished) > (0 if number == numbers[-1] else UNFINISHED_MAX):
            oldest, result = unfinished.popleft()
            assert result.get(timeout=TIMEOUT_SECONDS) == oldest
            report(f"completed {oldest}")


def main():
    context = multiprocessing.get_context("fork")
    ready = context.Semaphore(0)
    names = [f"worker{number}@test" for number in range(WORKERS)]
    workers = [context.Process(target=work, args=(name, ready), daemon=True) for name in names]
    for worker in workers:
        worker.start()
    assert all(ready.acquire(timeout=TIMEOUT_SECONDS) for _ in workers)
    report("ready")

    added = 0
    for size in map(int, sys.stdin):
        run_batch(range(added, added + size))
        added += size

    assert len(app.control.ping(names, timeout=TIMEOUT_SECONDS)) == WORKERS
    app.control.shutdown()
    for worker in workers:
        worker.join()
    left = ["celery", "celery\x06\x163", "unacked", "unacked_index"]
    assert not list(filter(redis.Redis.from_url(url).exists, left))


main()
