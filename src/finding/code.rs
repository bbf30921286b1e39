//! The codes of all findings, on which users rely. The constants are for Weft's own crates.

macro_rules! codes {
    ($($name:ident = $code:literal,)*) => {
        $(
            #[doc = concat!("The code `", $code, "`.")]
            pub const $name: &str = $code;
        )*
        #[cfg(test)]
        const ALL: &[&str] = &[$($name),*];
    };
}

codes! {
    ACKS_EXHAUSTED = "acks_exhausted",
    ADVERTISED_UNREACHABLE = "advertised_unreachable",
    ALONE = "alone",
    BROKER_DISCONNECTED = "broker_disconnected",
    CANARY_LOST = "canary_lost",
    CANARY_UNPUBLISHED = "canary_unpublished",
    CLOCK_SKEW = "clock_skew",
    CLUSTER_MISMATCH = "cluster_mismatch",
    DEPARTED_LIMIT = "departed_limit",
    DUPLICATE_NAME = "duplicate_name",
    GATEWAY = "gateway",
    HORIZON_STALLED = "horizon_stalled",
    IGNORED_SETTINGS = "ignored_settings",
    ISOLATED = "isolated",
    KERNEL_DROPS = "kernel_drops",
    KEY_MISMATCH = "key_mismatch",
    KEY_NOT_SAVED = "key_not_saved",
    LEFT = "left",
    LINK_BLOCKED = "link_blocked",
    LINK_BROKER_DISCONNECTED = "link_broker_disconnected",
    LINK_CUT = "link_cut",
    LINK_DOWN = "link_down",
    LINKS_UNCHECKED = "links_unchecked",
    LOOP_FAILED = "loop_failed",
    LOOP_STALLED = "loop_stalled",
    MEMBER_DOWN = "member_down",
    MEMBER_SUSPECT = "member_suspect",
    MULTICAST = "multicast",
    NAME_REUSED = "name_reused",
    NOT_JOINED = "not_joined",
    NOT_READY = "not_ready",
    ONE_WAY_BLOCK = "one_way_block",
    OPERATIONS_FAILING = "operations_failing",
    PACKET_LOSS = "packet_loss",
    PATH_MTU = "path_mtu",
    PEER_STOPPED = "peer_stopped",
    PROCESS = "process",
    PROTOCOL_MISMATCH = "protocol_mismatch",
    QUARANTINED = "quarantined",
    REDIS_DATABASE_REFUSED = "redis_database_refused",
    REDIS_FULL = "redis_full",
    REDIS_INCOMPLETE = "redis_incomplete",
    REDIS_LOADING = "redis_loading",
    REDIS_LONE_START = "redis_lone_start",
    REDIS_MAX_CLIENTS = "redis_max_clients",
    REDIS_NO_LEADER = "redis_no_leader",
    REDIS_NO_REPLICAS = "redis_no_replicas",
    REDIS_NO_VOTERS = "redis_no_voters",
    REDIS_STALE = "redis_stale",
    REDIS_STREAM_CONFLICT = "redis_stream_conflict",
    REDIS_UNPACKED = "redis_unpacked",
    REGIONS_MISMATCH = "regions_mismatch",
    REPLICA_CONTEXT_FULL = "replica_context_full",
    REPLICA_COPYING = "replica_copying",
    REPLICA_DOUBTFUL = "replica_doubtful",
    REPLICA_FULL = "replica_full",
    REPLICA_SHARES = "replica_shares",
    REPLICA_UNAVAILABLE = "replica_unavailable",
    REPLICA_WRITERS = "replica_writers",
    REQUESTS_REFUSED = "requests_refused",
    SCHEMA_MISMATCH = "schema_mismatch",
    SEED = "seed",
    SETTINGS_MISMATCH = "settings_mismatch",
    SETTINGS_OVERRIDDEN = "settings_overridden",
    SILENT = "silent",
    SINK_BACKLOG_NOT_SAVED = "sink_backlog_not_saved",
    SINK_FAILING = "sink_failing",
    SINK_GAP = "sink_gap",
    SINK_LAGGING = "sink_lagging",
    SINK_NO_CANDIDATE = "sink_no_candidate",
    SINK_NO_CURSOR = "sink_no_cursor",
    SINK_REFUSED = "sink_refused",
    SINK_REGION_LINKED = "sink_region_linked",
    SINK_SET_ASIDE = "sink_set_aside",
    SINK_STATE_NOT_SAVED = "sink_state_not_saved",
    SINK_STOPPED = "sink_stopped",
    SINK_TARGETS_DIFFER = "sink_targets_differ",
    SINK_UNDELIVERED = "sink_undelivered",
    SNAPSHOT_FAILING = "snapshot_failing",
    SNAPSHOT_UNREADABLE = "snapshot_unreadable",
    SOCKET_BUFFER = "socket_buffer",
    SOURCE_FAILING = "source_failing",
    SOURCE_MAPPINGS_DIFFER = "source_mappings_differ",
    SOURCE_UNFOLLOWED = "source_unfollowed",
    SOURCE_UNSAVED = "source_unsaved",
    SOURCE_UNUSED = "source_unused",
    STRONG = "strong",
    STRONG_FULL = "strong_full",
    STRONG_UNAVAILABLE = "strong_unavailable",
    VERSION_SKEW = "version_skew",
    VIOLATIONS = "violations",
    VOTER = "voter",
    VOTER_MISSING = "voter_missing",
    WRITES_EXHAUSTED = "writes_exhausted",
}

#[cfg(test)]
mod tests {
    use super::ALL;

    #[test]
    fn manual_lists_each_code_once() {
        let page = include_str!("../../docs/operations/diagnostics.md");
        let rows = page.lines().skip_while(|line| *line != "## Findings");
        let cells = rows.filter_map(|row| row.strip_prefix('|')?.split('|').next());
        let mut listed = Vec::from_iter(cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)));
        listed.sort_unstable();
        assert_eq!(listed, ALL, "keep the table sorted, and describe each code in the manual");
    }
}
