//! The scenarios of the cache benchmark, selectable with `--only`.

use clap::ValueEnum;

/// A scenario that can be run on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Scenario {
    /// Get one of 1,000 random keys, with default settings, a time to live and struct values.
    #[value(name = "default_hit_1k")]
    DefaultHit1k,
    /// Like default_hit_1k, with 10,000 keys.
    #[value(name = "default_hit_10k")]
    DefaultHit10k,
    /// Like default_hit_10k, but call Weft's read_through instead of get.
    DefaultReadThrough,
    /// Like default_hit_10k, but invalidate each key and load it again.
    DefaultReload,
    /// Like default_hit_10k, with a Zipf 0.99 distribution and 20 % overwrites.
    DefaultMixed,
    /// Measure the resident memory of small and empty caches with default settings.
    DefaultMemory,
    /// Get one of 1,000 random keys from a cache with a time to live.
    #[value(name = "ttl_hit_1k")]
    TtlHit1k,
    /// Like ttl_hit_1k, with 10,000 keys.
    #[value(name = "ttl_hit_10k")]
    TtlHit10k,
    /// Like ttl_hit_10k, with Weft's default capacity of a million entries.
    #[value(name = "ttl_hit_10k_default")]
    TtlHit10kDefault,
    /// Get or load random keys with a time to live and 10 % capacity, so that most calls evict.
    LoadMiss,
    /// Like mixed_80_20, with an application's struct as the value.
    #[value(name = "mixed_80_20_struct")]
    Mixed80Struct,
    /// Measure the CPU time of an unused cache whose entries have a time to live.
    IdleTtl,
    /// Read one hot 24-byte string key without cloning the value.
    HotBorrow,
    /// Read one hot 24-byte string key and clone the value.
    HotClone,
    /// Read keys with a Zipf 0.99 distribution, all resident, without cloning.
    ZipfResident,
    /// Get or insert with a Zipf 0.99 distribution, 10 % capacity and 5 % overwrites.
    #[value(name = "mixed_95_5")]
    Mixed95,
    /// Like mixed_95_5, with 20 % overwrites.
    #[value(name = "mixed_80_20")]
    Mixed80,
    /// Get or insert while another thread removes entries.
    Storm,
    /// Like hot_borrow, with a u64 key.
    HotBorrowU64,
    /// Like hot_clone, with a u64 key.
    HotCloneU64,
    /// Like zipf_resident, with u64 keys.
    ZipfResidentU64,
    /// Measure what expiry and bounded staleness add to a hot_borrow hit in Weft.
    TtlCost,
    /// Measure memory overhead per entry, excluding the key and value.
    BytesPerEntry,
    /// Measure creating a Weft cache and invalidating by tag, prefix and pattern.
    OwnCosts,
    /// Measure hit ratios on access traces; requires --traces.
    HitRatio,
}

impl Scenario {
    /// Returns the name used in the output.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::DefaultHit1k => "default_hit_1k",
            Self::DefaultHit10k => "default_hit_10k",
            Self::DefaultReadThrough => "default_read_through",
            Self::DefaultReload => "default_reload",
            Self::DefaultMixed => "default_mixed",
            Self::DefaultMemory => "default_memory",
            Self::TtlHit1k => "ttl_hit_1k",
            Self::TtlHit10k => "ttl_hit_10k",
            Self::TtlHit10kDefault => "ttl_hit_10k_default",
            Self::LoadMiss => "load_miss",
            Self::Mixed80Struct => "mixed_80_20_struct",
            Self::IdleTtl => "idle_ttl",
            Self::HotBorrow => "hot_borrow",
            Self::HotClone => "hot_clone",
            Self::ZipfResident => "zipf_resident",
            Self::Mixed95 => "mixed_95_5",
            Self::Mixed80 => "mixed_80_20",
            Self::Storm => "storm",
            Self::HotBorrowU64 => "hot_borrow_u64",
            Self::HotCloneU64 => "hot_clone_u64",
            Self::ZipfResidentU64 => "zipf_resident_u64",
            Self::TtlCost => "ttl_cost",
            Self::BytesPerEntry => "bytes_per_entry",
            Self::OwnCosts => "own_costs",
            Self::HitRatio => "hit_ratio",
        }
    }

    /// Returns the heading of the scenario's table and chart.
    #[must_use]
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::DefaultHit1k => "default settings, 1,000 structs with a TTL, cloned reads",
            Self::DefaultHit10k => "default settings, 10,000 structs with a TTL, cloned reads",
            Self::DefaultReadThrough => "default settings, 10,000 structs with a TTL, read_through",
            Self::DefaultReload => {
                "default settings, 10,000 structs with a TTL, invalidate and load"
            }
            Self::DefaultMixed => "default settings, 10,000 structs with a TTL, 20 % overwrites",
            Self::DefaultMemory => {
                "default settings, resident bytes (string keys, u64 values, TTL)"
            }
            Self::TtlHit1k => "1,000 random string keys with a TTL, cloned reads",
            Self::TtlHit10k => "10,000 random string keys with a TTL, cloned reads",
            Self::TtlHit10kDefault => "10,000 random string keys with a TTL, default capacity",
            Self::LoadMiss => "random string keys with a TTL, 10 % capacity, get or load",
            Self::Mixed80Struct => "Zipf 0.99, structs, 10 % capacity, 20 % overwrites",
            Self::IdleTtl => "an idle cache with a TTL, percent of a core",
            Self::HotBorrow => "one hot string key, borrowed reads",
            Self::HotClone => "one hot string key, cloned reads",
            Self::ZipfResident => "Zipf 0.99, string keys, all resident, borrowed reads",
            Self::Mixed95 => "Zipf 0.99, string keys, 10 % capacity, get or insert, 5 % overwrites",
            Self::Mixed80 => {
                "Zipf 0.99, string keys, 10 % capacity, get or insert, 20 % overwrites"
            }
            Self::Storm => "get or insert during concurrent removals, Zipf 0.99, string keys",
            Self::HotBorrowU64 => "one hot u64 key, borrowed reads",
            Self::HotCloneU64 => "one hot u64 key, cloned reads",
            Self::ZipfResidentU64 => "Zipf 0.99, u64 keys, all resident, borrowed reads",
            Self::TtlCost => "one hot string key, borrowed reads with expiry and staleness checks",
            Self::BytesPerEntry => "memory overhead per entry, bytes (u64 keys and values)",
            Self::OwnCosts => "Weft-specific operations, us per call",
            Self::HitRatio => "hit ratio, percent",
        }
    }
}
