//! Tests of the connection thread and its queues, with scripted adapters.
