from . import invalidate_on_commit as invalidate_on_commit
