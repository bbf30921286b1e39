"""The Celery side of test_queues.py. As a script, it takes the numbers of the jobs to add."""

import os
import sys
import zlib

from celery import Celery

app = Celery(broker=os.environ["QUEUE_URL"], backend=os.environ["QUEUE_URL"])
app.conf.update(task_acks_late=True, result_backend_always_retry=True)
app.conf.broker_transport_options = {
    # A message whose consumer lost its connection returns after this many seconds.
    "visibility_timeout": 5,
    # A worker that loses its connection while it looks for such messages keeps the others from
    # doing so for this many seconds. The default of 300 would outlast the test.
    "unacked_mutex_expire": 5,
}


@app.task(name="work", bind=True)
def work(self, number, payload):
    if number % 10 == 0 and self.request.retries == 0:
        raise self.retry(countdown=0)
    # One system call, because several workers append to the same file.
    os.write(sys.__stdout__.fileno(), f"done {number} {zlib.crc32(payload.encode())}\n".encode())
    return payload


if __name__ == "__main__":
    for number in range(int(sys.argv[1]), int(sys.argv[2])):
        work.delay(number, f"{number:04}" * (500_000 if number % 100 == 0 else 1))
