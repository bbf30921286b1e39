"""Gunicorn's settings. On SIGTERM, each worker finishes its request and leaves the mesh."""

wsgi_app = "shop:app"
bind = "[::]:8000"
workers = 2
# Less than the 30 s that the container gets, so that a worker has time to leave.
graceful_timeout = 20
# The container's root file system is read-only.
worker_tmp_dir = "/dev/shm"
control_socket_disable = True
