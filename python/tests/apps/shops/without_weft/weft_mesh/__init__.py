"""Does nothing under the names that the shops import, so that they run without Weft."""


class Cache:
    def __init__(self, name):
        pass

    def cached(self, **options):
        return lambda function: function


def ready(timeout=None):
    return True


def invalidate_on_commit(*args, **kwargs):
    pass
