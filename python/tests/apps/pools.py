"""Runs batches of requests in a process pool. Each line of stdin and stdout is a batch in JSON.

Usage: pools.py pool|executor START_METHOD [TASKS_PER_CHILD]
"""

import json
import multiprocessing
import sys
from concurrent.futures import ProcessPoolExecutor

import service

WORKERS = 3


def main(kind, start_method, tasks_per_child=None):
    service.fill_before_fork()
    context = multiprocessing.get_context(start_method)
    if kind == "executor":
        pool = ProcessPoolExecutor(WORKERS, context)
    else:
        pool = context.Pool(WORKERS, maxtasksperchild=tasks_per_child and int(tasks_per_child))
    # At the end of this block, a `Pool` terminates its workers with a signal.
    with pool:
        for line in sys.stdin:
            replies = pool.map(service.perform, json.loads(line), chunksize=1)
            print(json.dumps(list(replies)), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
