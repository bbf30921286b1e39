"""A worker that fetches many large jobs with one script, as Dramatiq does."""

from agents import Agent

FETCH = "return redis.call('hmget', 'jobs', unpack(redis.call('lpop', 'queue', 16)))"


def test_follower_delivers_more_than_the_output_limit(empty_mesh: list[Agent]) -> None:
    jobs = [bytes([number]) * (5 << 20) for number in range(16)]
    with empty_mesh[1].client() as client:
        for number, job in enumerate(jobs):
            client.hset("jobs", number, job)
            client.rpush("queue", number)
        assert list(map(hash, client.eval(FETCH, 0))) == list(map(hash, jobs))
