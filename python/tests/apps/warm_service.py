"""The service, for a gunicorn master that uses the cache while it preloads."""

from service import fill_before_fork, wsgi

__all__ = ["wsgi"]

fill_before_fork()
