"""The service as a Celery task. It replies through a Redis list, which is cheap to wait for."""

import json
import os

import celery
import redis
import service

app = celery.Celery(broker=os.environ["BROKER_URL"])
replies = redis.Redis.from_url(os.environ["BROKER_URL"])


@app.task(name="perform")
def perform(request, reply_to):
    replies.rpush(reply_to, json.dumps(service.perform(request)))
