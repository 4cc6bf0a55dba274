# shellcheck shell=bash
# The parts of `.ci/run` that take more than one command. Each runs in a shell of its own, and fails at its first error.

# The checks reuse the debug binaries: a release build would cost more time than it saves.
seriatim=$PWD/target/debug/seriatim sim=target/debug/seriatim-sim perf=target/debug/seriatim-perf
export SERIATIM_BIN=$seriatim SERIATIM_ADAPTER=$seriatim-adapter

# The second command also builds the simulator.
build() {
    cargo test --workspace --no-run --locked
    cargo test --workspace --no-run --locked --test external
}

# The tests that need another program.
external() {
    SERIATIM_REDIS_SERVER=$valkey cargo test --workspace --no-fail-fast --test external
}

# The cases for a server without WAITAOF, on Debian's Redis.
older_redis() {
    SERIATIM_REDIS_SERVER=redis-server cargo test --workspace --test external any_redis
}

# The tests that take long, among them the checkers against their injected bugs.
thorough() {
    SERIATIM_REDIS_SERVER=$valkey cargo test --workspace --no-fail-fast --test thorough
}

# The Python client against the protocol specification and this server, and the scripts of the benchmarks.
python() {
    python3 -m unittest perf.test_scripts
    (cd clients/python && python3 -W error -m unittest)
}

# The clients in Java, Go and Node: `lint`, or their own tests and pages, and their packages outside the tree.
each_client() {
    local language
    for language in java go node; do "clients/$language/check" "$@"; done
}

# All five clients on one store of accounts, under kills. A busy machine can stall any process for seconds.
accounts() {
    verify/conformance/bank.py --secs 20 --kill-every 1.5 --lateness-max-ms 10000
    verify/conformance/bank.py --secs 20 --kill-every 8 --lateness-max-ms 10000 --bad-network --no-build
}

# The same through two table servers, over a cluster and three stores; then a job queue, and the example application.
tables() {
    verify/conformance/table_bank.py --secs 15 --kill-every 0.5 --no-build
    verify/conformance/job_queue.py --secs 4
    examples/shop/check
}

# That job queue on three members over Valkey, and through orderly restarts of its workers. Both runs mostly wait.
job_queues() {
    SERIATIM_REDIS_SERVER=$valkey verify/conformance/job_queue.py --store valkey --secs 5
    verify/conformance/job_queue.py --secs 5 --restarts 50
}

# Each of those three programs must find its injected bug.
bank_bugs() {
    finds_bug verify/conformance/bank.py --clients go --secs 20 --lateness-max-ms 10000 --inject-bug undeclared-write --no-build
    finds_bug verify/conformance/table_bank.py --clients go --secs 20 --inject-bug half-transfer --no-build
    finds_bug verify/conformance/job_queue.py --secs 1 --inject-bug separate-save
    finds_bug verify/conformance/job_queue.py --secs 1 --restarts 6 --inject-bug abrupt-stop
}

finds_bug() { # finds_bug COMMAND...
    local code=0
    "$@" || code=$?
    ((code == 3))
}

# The StatefulSet's command, probes and start-up order, with local processes.
kubernetes() {
    local interpreter=python3
    if ! python3 -c "import yaml" 2>/dev/null; then
        python3 -m venv "$scratch/yaml"
        "$scratch/yaml/bin/pip" install --quiet --disable-pip-version-check PyYAML==6.0.5
        interpreter=$scratch/yaml/bin/python
    fi
    "$interpreter" packaging/kubernetes/check.py
    "$interpreter" packaging/kubernetes/check_tables.py
}

# 400 fixed seeds, some of them with a cluster, tables or a job queue.
simulation() {
    "$sim" --seeds 200 --quiet
    "$sim" --nodes 3 --seeds 20 --quiet
    "$sim" --logged --seeds 60 --quiet
    "$sim" --logged --nodes 3 --seeds 20 --quiet
    "$sim" --jobs --seeds 100 --quiet
}

# The next 200 fixed seeds, which are of the slow kinds.
more_seeds() {
    "$sim" --nodes 3 --first-seed 21 --seeds 30 --quiet
    "$sim" --logged --first-seed 61 --seeds 140 --quiet
    "$sim" --logged --nodes 3 --first-seed 21 --seeds 30 --quiet
}

# Seeds that no earlier run has tried, also with clusters of other sizes. A seed that fails here becomes a test.
new_seeds() {
    local first=${SERIATIM_FIRST_SEED:-$(($(date +%s) * 10000))}
    local search=("$sim" --quiet --first-seed "$first")
    echo "to repeat: SERIATIM_FIRST_SEED=$first .ci/run new-seeds"
    "${search[@]}" --seeds 2800
    "${search[@]}" --seeds 100 --twice
    "${search[@]}" --logged --seeds 200
    "${search[@]}" --jobs --seeds 1500
    "${search[@]}" --jobs --seeds 40 --twice
    "${search[@]}" --nodes 1 --seeds 40
    "${search[@]}" --nodes 2 --seeds 40
    "${search[@]}" --nodes 3 --seeds 240
    "${search[@]}" --nodes 5 --seeds 30
    "${search[@]}" --nodes 3 --seeds 20 --twice
    "${search[@]}" --nodes 3 --logged --seeds 50
    "$sim" --frames 100000
}

# A server touches its whole conflict index when it starts, which is most of the work of a check that restarts servers.
use_small_index() { export SERIATIM_CONFLICT_INDEX_MB=16; }

# Contended transactions under faults, verified by the history checker.
anomalies() {
    use_small_index
    "$seriatim" check bank --clients 8 --secs 10 -o json
    "$seriatim" check anomalies --rounds 1 --secs 10 -o json
}

# An injected bug may show only if a kill is well timed, so a check gets five attempts to find it.
# With `--counting KEY`, an attempt has found the bug only if its report has a number above 0 for that key.
must_fail() { # must_fail [--counting KEY] CHECK ARGUMENTS...
    local code report evidence=
    if [ "$1" = --counting ]; then evidence="\"$2\": ?[1-9]" && shift 2; fi
    for _ in 1 2 3 4 5; do
        code=0
        report=$("$seriatim" check "$@" -o json 2>/dev/null) || code=$?
        echo "$report"
        if ((code == 3)) && grep -qE "$evidence" <<<"$report"; then return; fi
        if ((code != 0 && code != 3)); then break; fi
    done
    echo "check $* has not found the injected bug: its last exit code is $code" >&2
    return 1
}

# One outcome for each commit, unique pointers, one winner for each key, and no lost update by an old transaction.
# The part `thorough` runs these checks, `bank` and `anomalies` against their injected bugs.
outcomes() {
    "$seriatim" check held --thousands 200 -o json
    use_small_index
    "$seriatim" check once --commits 3000 --kills 4 -o json
    "$seriatim" check pointers --restarts 20 -o json
    "$seriatim" check storm --rounds 5000 -o json
}

# Repeated kills: on a real disk, on storage that drops unsynced writes, with power loss, and on a full disk.
kills() {
    use_small_index
    "$seriatim" check kills --cycles 12 -o json
    "$seriatim" check kills --cycles 12 --storage lossy -o json
    wal/powerloss.sh 3 -o json
    wal/powerloss.sh 6 --embedded -o json
    FILE_SYSTEMS="ext4 btrfs-snapshot" wal/diskfull.sh 1 -o json
}

# Power cuts while several groups are in flight.
slow_power() {
    use_small_index
    wal/powerloss.sh 30 --slow -o json
}

# An embedded database through disks that fill up, and through flipped bits in any of its files.
bad_disks() {
    FILE_SYSTEMS=ext4 wal/diskfull.sh 4 --embedded -o json
    verify/damage/flipped_bits.py --flips 40
}

# Twenty kills of the leading table server. The part `external` has one.
leader_kills() {
    SERIATIM_REDIS_SERVER=$valkey SERIATIM_LEADER_KILLS=20 cargo test --workspace --test external when_the_leader_is_killed
}

# The loss of all machines under a longer load, and the way back from a bucket. The part `external` has a few seconds of load.
drills() {
    SERIATIM_REDIS_SERVER=$valkey SERIATIM_DRILL_OBJECTS=120 cargo test --workspace --test external buckets::drill -- --nocapture
}

# The example store over Redis, with ordinary transactions and atomic batches, while every process is killed in turn.
shards() {
    "$seriatim" check shards --secs 15 --kill-every 2 -o json
    # Without batches, the cleaner removes versions within seconds.
    "$seriatim" check shards --secs 10 --kill-every 4 --no-batches --victims clients,sequencer --storage lossy -o json
    must_fail shards --secs 3 --kill-every 1 --victims clients --inject-bug abort-on-disconnect
    must_fail shards --secs 6 --kill-every 1 --no-batches --victims sequencer --storage lossy --inject-bug early-visible
    must_fail shards --secs 5 --kill-every 2 --inject-bug half-batch
    # This bug needs abandoned batches: many clients, half of which are killed every 4 s.
    must_fail shards --secs 14 --clients 24 --kill-every 1 --inject-bug replay-older
    # No kills, because stores postpone cleaning after one. A late write takes 12 s, and a single round of those shows the bug
    # in only half of the runs.
    must_fail shards --secs 40 --kill-every 60 --inject-bug late-applier
}

# Tables while replicas that lag are promoted.
logged() {
    local -x SERIATIM_REDIS_SERVER=$valkey
    "$seriatim" check logged --secs 15 --kill-every 2 --rate 200 --extended-calls -o json
}

# The same on the other kinds of store, and with a replica that hides its loss; then a consumer of the feed.
stores() {
    local -x SERIATIM_REDIS_SERVER=$valkey
    # This mostly waits for replicas that are away.
    "$seriatim" check logged --secs 1 --kill-every 1 --rate 100 --shards 1 --nodes 1 --maintenance -o json &
    local maintenance=$!
    "$seriatim" check logged --secs 4 --kill-every 2 --rate 200 --store postgres -o json
    wait "$maintenance"
    # These mostly wait for elections.
    "$seriatim" check logged --secs 2 --kill-every 1 --rate 200 --store cluster --tls --add-store -o json &
    local cluster=$! code=0
    "$seriatim" check logged --secs 2 --kill-every 1 --rate 200 --store sentinel --tls --add-store -o json || code=$?
    wait "$cluster"
    ((code == 0))
    TMPDIR=$scratch must_fail --counting acknowledged_lost logged --secs 2 --kill-every 1 --rate 200 --nodes 1 \
        --inject-bug replica-claims-position
    "$seriatim" check feed --secs 1 --kills 15 --stopped-secs 2 --behind-mb 80 --untimed -o json
}

# The history checker must find an injected bug in each of the extended calls. `logged` has the run without a bug.
extended() {
    local bug run runs=() code=0
    local -x SERIATIM_REDIS_SERVER=$valkey TMPDIR=$scratch
    # These mostly wait for a replica and for timeouts.
    for bug in reverse-page-skips-row range-delete-spares-last clearing-unmarked expiry-by-snapshot scan-unnoted; do
        must_fail --counting anomalies logged --secs 1 --kill-every 1 --accounts 32 --shards 1 --nodes 1 --extended-calls \
            --inject-bug "$bug" &
        runs+=($!)
    done
    must_fail --counting needless logged --secs 20 --kill-every 4 --rate 100 --accounts 32 --shards 1 --nodes 1 --extended-calls \
        --inject-bug stopped-scan-covers-all &
    runs+=($!)
    for run in "${runs[@]}"; do wait "$run" || code=$?; done
    ((code == 0))
}

# An operator's mistakes under load. The part `thorough` runs this check against its injected bugs.
mistakes() {
    "$seriatim" check mistakes --rounds 1 -o json
}

# A wrong delete, a wiped store and a lost sequencer under load. The three drills mostly wait for backups and stores.
recovery() {
    local store drill drills=() code=0
    local -x SERIATIM_REDIS_SERVER=$valkey
    for store in embedded cluster postgres; do
        "$seriatim" check recovery --store "$store" --secs 1 --moments 2 -o json &
        drills+=($!)
    done
    for drill in "${drills[@]}"; do wait "$drill" || code=$?; done
    ((code == 0))
}

# Counters on four stores under kills and folds, and the queue of a hot key. The part `thorough` runs this check against its injected bugs.
hot() {
    local store
    for store in memory fjall redis postgres; do "$seriatim" check hot --store "$store" --secs 5 -o json; done
}

# Conditions, totals and appends on one hot account, through three table servers and through an embedded one. The part `thorough`
# runs this check against its injected bugs.
ledger() {
    "$seriatim" check ledger --secs 10 -o json
    "$seriatim" check ledger --secs 5 --nodes 3 -o json
    "$seriatim" check ledger --secs 5 --embedded -o json
}

# Abusive clients and exhausted limits. Latencies are reported but not enforced, as the machine may be busy.
hostile() {
    "$seriatim" check hostile --quick --untimed -o json
}

# Members are killed, paused and partitioned. Failover times are reported but not enforced. Injected cluster bugs depend on
# timing, so they are left to the simulation.
cluster() {
    use_small_index
    "$seriatim" check cluster --secs 10 -o json
    "$seriatim" check failover --rounds 1 --away-secs 1 --untimed -o json
}

# The same guarantees with three deciding threads.
workers() {
    local -x SERIATIM_THREADS=3
    "$seriatim" check once --commits 2000 --kills 3 -o json
    "$seriatim" check storm --rounds 2000 -o json
    "$seriatim" check held --thousands 100 -o json
    "$seriatim" check anomalies --rounds 1 --secs 6 -o json
    "$seriatim" check cluster --secs 8 -o json
}

# A short run of each fuzz target, with a fixed seed.
fuzz() {
    # For so few runs, build time matters more than speed.
    local -x CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_DEBUG=none
    for target in segment image events requests replies tables tephra; do
        # Inputs that earlier runs have saved would change the course.
        CORPUS=$scratch/corpus verify/fuzz/run.sh "$target" 5000 -seed=1 2>&1 | tail -n 6
    done
}

# Starts a server, and sets the caller's `data`, `server` (the process ID), `address` and `admin`.
serve() {
    data=$(mktemp -d)
    "$seriatim" serve --data "$data/log" --listen 127.0.0.1:0 --ports-file "$data/ports" &
    server=$!
    until [ -s "$data/ports" ]; do kill -0 "$server"; sleep 0.1; done
    address=$(sed 's/.*"client":"\([^"]*\)".*/\1/' "$data/ports")
    admin=$(sed 's/.*"admin":"\([^"]*\)".*/\1/' "$data/ports")
}

# The live page in a browser under load; each alarm in the page, metrics, log and status; and a table server's page.
page() {
    local data server address admin
    serve
    "$seriatim" bench tx --addr "$address" --connections 4 --depth 16 --secs 300 -o json >/dev/null 2>&1 &
    local load=$!
    trap "kill $load $server 2>/dev/null || true; rm -rf '$data'" EXIT
    verify/page/test.py --url "http://$admin/" --client "$address"
    kill $load
    verify/page/alarms.py --seriatim "$seriatim"
    verify/page/tables.py --seriatim "$seriatim"
}

# Smoke test of the benchmarks. The figures are not enforced.
bench() {
    local data server address admin
    perf/run.py smoke --seriatim "$seriatim"
    # The part `clients-lint` leaves out the files for other systems, whose clients are compiled by now.
    go -C perf/clients/go vet .
    serve
    trap "kill $server 2>/dev/null || true; rm -rf '$data'" EXIT
    "$seriatim" bench tx --addr "$address" --connections 16 --depth 64 --writes 4 --secs 3 -o json
    "$seriatim" status --addr "$address" -o json
    # Exit code 3 is a missed latency limit, which a busy machine causes.
    "$seriatim" check idle --connections 2000 --secs 4 --rounds 1 -o json || [ $? = 3 ]
    kill -TERM "$server"
    wait "$server"
    "$seriatim" bench tx --embedded --connections 16 --depth 64 --writes 4 --secs 3 -o json
    "$perf" benchmarks --rounds 1 --side-ms 100 --only P1,P4,P5,P6,P7,P23
    "$perf" peers redis --rounds 1 --side-ms 200 --shapes 1x1
}

# A build of the workspace turns on every feature that one of its crates wants, which hides code that needs one without saying so.
features() {
    local crate
    for crate in core wal quorum engine net client stores kv backup tables load perf database; do
        cargo check --quiet -p "seriatim-$crate" --no-default-features
    done
    cargo check --quiet -p seriatim-kv --no-default-features --features embedded,fjall
    # The binary without `lab`. All other crates keep the features that they have in `cargo doc`, which then reuses this check.
    cargo check --quiet --workspace --bin seriatim --no-default-features \
        --features seriatim-core/default,seriatim-quorum/default,seriatim-kv/default,seriatim-perf/default
}

# The first program of docs/embedded.md, as a new user builds it: without our lock file, and so with the newest dependencies.
embedding() {
    local program=$scratch/embedding page=$PWD/docs/embedded.md
    block() { awk -v fence="^\`\`\`$1" '$0 ~ fence { inside = 1; next } inside && /^```/ { exit } inside' "$page"; }
    mkdir -p "$program/src"
    printf '[package]\nname = "embedding"\nedition = "2024"\n\n[profile.dev]\ndebug = false\n\n' >"$program/Cargo.toml"
    block toml | sed "s|\.\./seriatim|$PWD|" >>"$program/Cargo.toml"
    block rust >"$program/src/main.rs"
    cd "$program"
    cargo run --quiet
    cargo run --quiet | grep -F 'Some([2, 0, 0, 0, 0, 0, 0, 0])'
}

lint() {
    local clippy=(cargo clippy --workspace --features seriatim-benches/tables --quiet)
    "${clippy[@]}" --all-targets -- -D warnings
    # `--all-targets` leaves out the targets that a plain `cargo test` or `cargo bench` does not run.
    "${clippy[@]}" --test external --test thorough --bench instructions -- -D warnings
}

format() {
    cargo fmt --all --check
    cargo fmt --manifest-path verify/fuzz/Cargo.toml --check
}

# Runs a command that only checks Rust code. Its own target directory keeps cargo's lock on `target/debug` free for the tests.
in_lint_directory() {
    if [ ! -d target/lint ]; then .ci/copy-dependencies target/debug target/lint/debug; fi
    CARGO_TARGET_DIR=$PWD/target/lint "$@"
}

# The licences and sources of the third-party crates, and their known faults where the advisory database can be fetched.
deny() {
    local version=0.19.0
    local prefix=$SERIATIM_CI_CACHE/tools/cargo-deny-$version
    local -x PATH=$PATH:$prefix/bin
    if ! command -v cargo-deny >/dev/null; then
        if command -v micromamba >/dev/null; then
            micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "cargo-deny=$version"
        else
            cargo install --quiet --locked --debug --root "$prefix" "cargo-deny@$version"
        fi
    fi
    cargo deny --locked check --hide-inclusion-graph licenses bans sources
    if timeout 60 cargo deny fetch db; then
        cargo deny --locked check --disable-fetch advisories
    else
        echo "advisories were NOT checked, because their database could not be fetched" | tee -a "$scratch/remarks"
    fi
}
