"""Decides when a load that may have hung is *hedged*: a waiting caller starts a second one.

A hung load looks like a slow one, and like one of many in a stalled database. Hedging those would
only add to the database's work.
"""

import math

# A cache starts one hedge in this time. It is shorter than the time after which a load is overdue,
# so that a key whose loads always hang cannot take every turn.
_INTERVAL_S = 20.0


class Hedges:
    """What one cache has learned from its loads. Times are those of the monotonic clock."""

    # The duration and key of the slowest successful load.
    slowest_s, _slowest_key = 0.0, ""
    # The start and key of the latest hedge that has taken a turn.
    _hedged_at, _hedged_key = -math.inf, ""
    # The start of the latest one that has succeeded. Loads that are older and still run have hung.
    _recovered_at = -math.inf

    def take_turn(self, key: str, began_at: float, now: float) -> bool:
        """Returns whether an overdue load may be hedged now."""
        if began_at < self._recovered_at:
            return True
        if is_due := now >= self._hedged_at + _INTERVAL_S:
            self._hedged_at, self._hedged_key = now, key
        return is_due

    def record_success(self, key: str, began_at: float, now: float) -> None:
        """Learns from a load that has returned a value."""
        if is_hedge := key == self._hedged_key and began_at >= self._hedged_at:
            self._recovered_at, self._hedged_at = began_at, -math.inf
            self._hedged_key = ""
        is_news = is_hedge or key == self._slowest_key or now - began_at > self.slowest_s
        if is_news and began_at >= self._recovered_at:
            self.slowest_s, self._slowest_key = now - began_at, key
