"""Gives each worker one of gunicorn's ports, so that a test can choose a request's worker."""


def pre_fork(server, worker):
    taken = {other.slot for other in server.WORKERS.values()}
    worker.slot = min(set(range(len(worker.sockets))) - taken)
    worker.sockets = [worker.sockets[worker.slot]]
