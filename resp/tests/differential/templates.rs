//! The commands that the test sends, as templates.
//!
//! A template is a list of terms. A term has alternatives separated by `|`, each of which is a
//! sequence of words separated by `,`. The suffix `?` makes a term optional, and `+` repeats it.
//! A word that starts with `$` is a placeholder for a random argument, and `#` for a count followed
//! by that many arguments. A `;` starts another command.
//!
//! The generator damages some commands, unless their template starts with `=`. That prefix marks
//! commands that could otherwise block forever or get a reply that Redis leaves unspecified.

pub(crate) const FAMILIES: &[&[&str]] = &[
    STRINGS,
    BITMAPS,
    KEYS,
    EXPIRY,
    HASHES,
    SETS,
    LISTS,
    SORTED_SETS,
    SORT,
    DATABASES,
    SCRIPTS,
    LARGE,
    STREAMS,
    STREAM_GROUPS,
];

pub(crate) const STREAM_FAMILIES: &[&[&str]] = &[STREAMS, STREAM_GROUPS];

/// Commands that give a sequence some data to start with.
pub(crate) const POPULATE: &[&str] = &[
    "MSET $string,$value+",
    "HSET $hash $member,$value+ $member,$value+",
    "SADD $set $member+ $member+",
    "RPUSH $list $member+ $member+",
    "ZADD $zset $score,$member+ $score,$member+",
    "=ZADD lex 0,$member+ 0,$member+",
    "=RPUSH sort:list $count+ ; SADD sort:set $count+ ; ZADD sort:zset $score,$count+",
    "=MSET w:0 $float w:1 $index w:3 $value ; HSET o:1|o:2|o:3 f $index",
    "=XADD x1 1-* a 1 ; XADD x1 1-* b 2 ; XADD $stream $new_id $member,$value+",
    "=XGROUP CREATE $stream $group 0 MKSTREAM ; XREADGROUP GROUP g1 $consumer COUNT 1 STREAMS x1 >",
];

const STRINGS: &[&str] = &[
    "SET $string $value",
    "SET $string $value NX|XX? GET? EX,$seconds|PX,$millis|EXAT,$at|PXAT,$at_ms|KEEPTTL?",
    "SET $string $value KEEPTTL|EX,$seconds|PERSIST|NX XX|GET|PX,$millis|EX,$seconds",
    "GET|GETDEL|STRLEN|INCR|DECR $string",
    "GETEX $string EX,$seconds|PX,$millis|EXAT,$at|PXAT,$at_ms|PERSIST|EXAT,1? PERSIST|NX?",
    "GETSET|SETNX|APPEND $string $value",
    "SETEX $string $seconds $value",
    "PSETEX $string $millis $value",
    "MSET|MSETNX $string,$value+",
    "MGET $key+",
    "INCRBY|DECRBY $string $integer",
    // Redis rounds sums to a `long double`, so floats stay away from keys with large integers.
    "=INCRBYFLOAT float|w:0|w:1|lex $float|$float|x|1,1",
    "GETRANGE|SUBSTR $string $index $index",
    "SETRANGE $string $count $value",
    "LCS $string $string LEN? IDX? MINMATCHLEN,$count? WITHMATCHLEN?",
    // The bytes of a HyperLogLog are not part of the protocol, so none remains to be compared.
    "=PFADD p1 $member+ ; PFADD p2 $member? ; PFMERGE p2 p1|$key? ; PFCOUNT p2 $key? ; DEL p1 p2",
];

const BITMAPS: &[&str] = &[
    "SETBIT $string $bit 0|1",
    "GETBIT $string $bit",
    "BITCOUNT $string $index,$index? BYTE|BIT?",
    "BITPOS $string 0|1 $index|$index,$index|$index,$bit,BIT|$index,$index,BYTE?",
    "BITOP AND|OR|XOR|NOT $string $string+",
    "BITFIELD $string OVERFLOW,FAIL? GET,$width,$bit|SET,$width,$bit,$integer+",
    // Redis saturates in the wrong direction when it sets a signed field to about `i64::MIN`.
    "=BITFIELD $string OVERFLOW SAT SET,$width,$bit,$index|SET,$width,$bit,70000+",
    "BITFIELD $string OVERFLOW WRAP|SAT|FAIL INCRBY,$width,$bit,$integer+",
    "BITFIELD_RO $string GET,$width,$bit|GET,$width,#1|SET,u8,0,1+",
];

const KEYS: &[&str] = &[
    "DEL|UNLINK|EXISTS|TOUCH $key+",
    "TYPE|DUMP $key",
    "MEMORY USAGE $key SAMPLES,$index?",
    "RESTORE $key 0|$millis $value REPLACE? ABSTTL? IDLETIME,$index|FREQ,$integer?",
    "RENAME|RENAMENX $key $key",
    "COPY $key $key DB,$db? REPLACE?",
    "KEYS $pattern",
    "RANDOMKEY|DBSIZE",
    "=SCAN 0 MATCH,$pattern? COUNT 1000|1000|0|x TYPE,string|TYPE,ZSET|TYPE,other|MATCH?",
    "PING|ECHO $value?",
];

const EXPIRY: &[&str] = &[
    "EXPIRE $key $seconds NX|XX|GT|LT? XX|GT?",
    "PEXPIRE $key $millis NX|XX|GT|LT?",
    "EXPIREAT $key $at NX|XX|GT|LT?",
    "PEXPIREAT $key $at_ms NX|XX|GT|LT?",
    "EXPIRE|PEXPIRE|EXPIREAT|PEXPIREAT $key 0|-5 NX|XX|GT|LT?",
    "TTL|PTTL|EXPIRETIME|PEXPIRETIME|PERSIST $key",
];

const HASHES: &[&str] = &[
    "HSET|HMSET $hash $member,$value+",
    "HSETNX $hash $member $value",
    "HGET|HEXISTS|HSTRLEN $hash $member",
    "HMGET|HDEL $hash $member+",
    "HGETALL|HKEYS|HVALS|HLEN $hash",
    "HINCRBY $hash $member $integer",
    "=HINCRBYFLOAT $hash float $float|$float|x|1,1",
    "HRANDFIELD $hash $index? WITHVALUES?",
    "=HSCAN $hash 0|0|x MATCH,$pattern? COUNT 1000|1000|0 TYPE,hash?",
];

const SETS: &[&str] = &[
    "SADD $set $member+",
    "SREM|SMISMEMBER $set $member+",
    "SISMEMBER $set $member",
    "SMEMBERS|SCARD $set",
    "SMOVE $set $set $member",
    "SINTER|SUNION|SDIFF $set+",
    "SINTERSTORE|SUNIONSTORE|SDIFFSTORE $key $set+",
    "SINTERCARD #set LIMIT,$count?",
    "SRANDMEMBER $set $index?",
    // The servers pop different members, so the rest must go too.
    "=SPOP $set $index|x|1,1? ; SCARD $same ; DEL $same",
    "=SSCAN $set 0|0|x MATCH,$pattern? COUNT 1000|1000|0",
];

const LISTS: &[&str] = &[
    "LPUSH|RPUSH|LPUSHX|RPUSHX $list $member+",
    "LPOP|RPOP $list $count?",
    "LLEN $list",
    "LINDEX $list $index",
    "LRANGE|LTRIM $list $index $index",
    "LSET|LREM $list $index $member",
    "LINSERT $list BEFORE|AFTER $member $member",
    "LPOS $list $member RANK,$index? COUNT,$count? MAXLEN,$count?",
    "RPOPLPUSH $list $list",
    "LMOVE $list $list LEFT|RIGHT LEFT|RIGHT",
    "LMPOP #list LEFT|RIGHT COUNT,$count?",
    "=BLPOP|BRPOP $list+ $timeout",
    "=BRPOPLPUSH $list $list $timeout",
    "=BLMOVE $list $list LEFT|RIGHT|UP LEFT|RIGHT $timeout",
    "=BLMPOP $timeout #list LEFT|RIGHT|UP COUNT,$count?",
];

const SORTED_SETS: &[&str] = &[
    "ZADD $zset $score,$member+",
    "ZADD $zset NX|XX? GT|LT? CH? INCR? $score,$member+",
    "ZINCRBY $zset $score $member",
    "ZREM|ZMSCORE $zset $member+",
    "ZSCORE $zset $member",
    // Weft accepts a further option, as Redis 7.2 does.
    "=ZRANK|ZREVRANK $zset $member",
    "ZCARD $zset",
    "ZCOUNT|ZREMRANGEBYSCORE $zset $bound $bound",
    "ZREMRANGEBYRANK $zset $index $index",
    "ZRANGE|ZREVRANGE $zset $index $index REV? WITHSCORES?",
    "ZRANGE $zset $bound $bound BYSCORE REV? LIMIT,$index,$index? WITHSCORES?",
    "ZRANGEBYSCORE|ZREVRANGEBYSCORE $zset $bound $bound WITHSCORES? LIMIT,$count,$index?",
    "ZRANGESTORE $key $zset $index,$index|$bound,$bound,BYSCORE REV? LIMIT,$count,$index?",
    // Intervals of members are specified only for equal scores, so they have their own key.
    "=ZADD lex 0,$member+ ; ZLEXCOUNT|ZREMRANGEBYLEX lex $lex $lex",
    "=ZRANGE lex $lex $lex BYLEX REV? LIMIT,$count,$index?",
    "=ZRANGEBYLEX|ZREVRANGEBYLEX lex $lex $lex LIMIT,$index,$index|WITHSCORES?",
    "ZPOPMIN|ZPOPMAX $zset $count?",
    "ZMPOP #zset MIN|MAX COUNT,$count?",
    "=BZPOPMIN|BZPOPMAX $zset+ $timeout",
    "=BZMPOP $timeout #zset MIN|MAX|MID COUNT,$count?",
    "ZUNION|ZINTER|ZDIFF #input WEIGHTS,$weights? AGGREGATE,$aggregate? WITHSCORES?",
    "ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE $zset #input WEIGHTS,$weights? AGGREGATE,$aggregate?",
    "ZINTERCARD #input LIMIT,$count?",
    "ZRANDMEMBER $zset $index? WITHSCORES?",
    "=ZSCAN $zset 0|0|x MATCH,$pattern? COUNT 1000|1000|0",
];

/// Redis specifies neither the order of an unsorted set nor that of equal ALPHA weights.
const SORT: &[&str] = &[
    "SORT|SORT_RO $key LIMIT,$index,$index? ASC|DESC? ALPHA?",
    "SORT $key DESC? ALPHA STORE $key",
    "=SORT sort:list|sort:set|sort:zset BY,w:*|BY,o:*->f? LIMIT,$index,$index? $get+ DESC?",
    "=SORT|SORT_RO sort:list|sort:zset BY nosort LIMIT,$index,$index? $get? DESC? STORE,$list?",
];

/// IDs are explicit and idle times long, so that no reply depends on the clock.
const STREAMS: &[&str] = &[
    "XADD $stream $new_id $member,$value+",
    "XADD $stream NOMKSTREAM? MAXLEN,$count|MAXLEN,=,$count|MINID,$id|LIMIT,$count $new_id a $value",
    "XTRIM $stream MAXLEN,$count|MINID,=,$id|MAXLEN,~,$count|LIMIT,0 MINID,1|LIMIT,100?",
    "XDEL $stream $id+",
    "XLEN $stream",
    "XRANGE|XREVRANGE $stream $id_bound $id_bound COUNT,$index?",
    "XSETID $stream $id ENTRIESADDED,$bit? MAXDELETEDID,$id?",
    "XREAD COUNT,$index|COUNT,1|NOACK|GROUP,g,c? STREAMS $stream,$after|$stream,$stream,$after,$id",
    "=XREAD BLOCK 2|2|-1|x STREAMS $stream $after",
    "XINFO STREAM $stream FULL? COUNT,$index?",
];

const STREAM_GROUPS: &[&str] = &[
    "=XADD $stream 5-* $member $value ; XADD x1 5-* a b ; XDEL $stream $id",
    "XGROUP CREATE|SETID $stream $group $after MKSTREAM? ENTRIESREAD,$index?",
    "XGROUP CREATECONSUMER|DELCONSUMER $stream $group $consumer",
    "XGROUP DESTROY $stream $group|g3|g3",
    "XREADGROUP GROUP $group $consumer COUNT,$count? NOACK? STREAMS $stream >|>|$after",
    "=XREADGROUP BLOCK 2 GROUP $group $consumer STREAMS $stream $stream > >|0",
    "XACK $stream $group $id+",
    "XPENDING $stream $group",
    "=XPENDING $stream $group IDLE,$idle? $id_bound $id_bound $index $consumer?",
    "=XCLAIM $stream $group $consumer $idle $id+ IDLE,9000000|TIME,5|IDLE|RETRYCOUNT,$index? FORCE?",
    "=XCLAIM $stream $group $consumer 0 $id+ JUSTID|LASTID,$id|x",
    "=XAUTOCLAIM $stream $group $consumer $idle $id_bound COUNT,$count|COUNT? JUSTID?",
    "XINFO GROUPS,$stream|CONSUMERS,$stream,$group",
];

/// Both servers treat collections differently beyond 128 elements.
const LARGE: &[&str] = &[
    "=RPUSH big:list $many ; LREM big:list $index $count ; LINSERT big:list AFTER $bit x",
    "=SADD|SREM big:set $many ; SINTERCARD 2 big:set sort:set",
    "=HSET|HDEL big:hash $many ; HMGET big:hash $bit+",
    "=ZADD|ZREM big:zset $many ; ZRANK big:zset $bit ; ZRANGE big:zset $bit $bit BYSCORE",
    "=RENAME|COPY big:list|big:set|big:hash|big:zset big:copy",
    "=MOVE big:list|big:set|big:hash|big:zset $db",
];

const DATABASES: &[&str] = &[
    "SELECT $db",
    "MOVE $key $db",
    "COPY $key $key DB $db REPLACE?",
    "SWAPDB $db $db",
    "FLUSHDB|FLUSHALL|DBSIZE|DBSIZE|DBSIZE|DBSIZE SYNC|ASYNC?",
    "MULTI|EXEC|DISCARD|UNWATCH|NOSUCHCOMMAND",
    "WATCH $key+",
];

const SCRIPTS: &[&str] = &[
    "=EVAL $script 1 $key $member $value",
    "=EVAL_RO $read_only_script 1 $key $member $value",
    "=EVAL $script -1|x|9",
];

/// Scripts that only read. `KEYS[1]` is any key, `ARGV[1]` a member and `ARGV[2]` a value.
pub(crate) const READ_ONLY_LUA: &[&str] = &[
    "return {KEYS[1], ARGV, #ARGV, 3.7, true, false, {ok = 'fine'}, {err = 'MY error'}, nil, 1}",
    "return redis.pcall('GET', KEYS[1])",
    "return redis.call('TYPE', KEYS[1])",
    "return redis.pcall('ZRANGE', KEYS[1], 0, -1, 'WITHSCORES')",
    "redis.setresp(3) return redis.pcall('ZSCORE', KEYS[1], ARGV[1])",
    "return redis.pcall('HMGET', KEYS[1], ARGV[1], 'a')",
    "return redis.pcall('SORT_RO', 'sort:set', 'BY', 'nosort')",
    "return redis.pcall('XRANGE', KEYS[1], '-', '+')",
    "return {cjson.encode_keep_buffer(true)}",
    "local t = {} for i = 1, 7999 do t[i] = KEYS[1] end return redis.call('EXISTS', unpack(t))",
    "return redis.sha1hex(ARGV[2])",
];

pub(crate) const WRITING_LUA: &[&str] = &[
    "if redis.pcall('GET', KEYS[1]) == ARGV[2] then return redis.call('DEL', KEYS[1]) end return 0",
    "redis.call('SET', KEYS[1], ARGV[2]) return redis.pcall('INCRBY', KEYS[1], 2)",
    "return {redis.pcall('RPUSH', KEYS[1], ARGV[1], 1.5), redis.pcall('LPOP', KEYS[1])}",
    "redis.call('SELECT', 1) return redis.pcall('SADD', KEYS[1], ARGV[1])",
    "return redis.call('HSET', KEYS[1], ARGV[1], ARGV[2])",
];
