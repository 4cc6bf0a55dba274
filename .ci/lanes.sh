# shellcheck shell=bash
# Runs the parts of `.ci/run`. A lane is a list of parts that run one after another, and all lanes run side by side. A failed part stops
# only the parts that need it, so one run reports every failure.
#
# Lanes share their state through the scratch directory: `results/PART` appears when a part has ended, and contains `passed`,
# `FAILED`, `blocked` (a part that it needs has failed) or `unwanted` (other parts were named, or the part belongs to the other run).

started=$SECONDS
scratch=$(mktemp -d)
mkdir "$scratch"/{results,output}
lanes=()
wanted=()
is_full=false

stop_lanes() {
    local process
    for process in "${lanes[@]}"; do kill -- "-$process" 2>/dev/null || true; done
    rm -rf "$scratch"
}
trap stop_lanes EXIT

minutes() { awk -v seconds="$1" 'BEGIN { printf "%5.1f", seconds / 60 }'; }

# The processor time of a shell's finished children, in seconds.
processor_seconds() { awk -v ticks="$(getconf CLK_TCK)" '{ print int(($16 + $17) / ticks) }' "/proc/$1/stat"; }

# Starts a function as a lane. Job control gives it a process group, so that an interrupted run can stop all its processes.
start_lane() { # start_lane FUNCTION
    set -m
    (
        set +m
        lane=$1 is_blocked=false
        "$1"
    ) </dev/null &
    lanes+=($!)
    echo $! >"$scratch/process-$1"
    set +m
}

# From here on, the lane gets only the processor time that no other lane wants.
lower_priority() { chrt --idle --pid 0 "$BASHPID" || renice -n 19 -p "$BASHPID" || true; }

# Waits until a part of a lane has ended, with any result.
after() { # after LANE PART
    local process=$scratch/process-$1 result=$scratch/results/$2
    until [ -s "$result" ]; do
        if [ -s "$process" ] && ! kill -0 "$(<"$process")" 2>/dev/null && [ ! -s "$result" ]; then
            echo "$1 has ended without the part $2" >&2
            exit 1
        fi
        sleep 0.5
    done
}

# Waits for a part whose products the rest of this lane uses. If that part has failed, the rest does not run.
needs() { # needs LANE PART
    after "$1" "$2"
    if grep -q FAILED "$scratch/results/$2"; then is_blocked=true; fi
}

is_wanted() { ((${#wanted[@]} == 0)) || [[ " ${wanted[*]} " == *" $1 "* ]]; }

end_part() { # end_part NAME RESULT [SECONDS PROCESSOR_SECONDS]
    if [ "$2" != unwanted ]; then
        printf '%-16s %-8s %s %s %s\n' "$1" "$2" "$(minutes "${3:-0}")" "$(minutes "${4:-0}")" "$(minutes $((SECONDS - started)))" \
            >>"$scratch/table-$lane"
    fi
    echo "$2" >"$scratch/results/$1"
}

run_part() { # run_part NAME [COMMAND...]; the default command is NAME
    local name=$1 command=("${@:2}") from=$SECONDS shell=$BASHPID before result=passed
    local output=$scratch/output/$name
    if ! is_wanted "$name"; then end_part "$name" unwanted && return; fi
    if $is_blocked; then end_part "$name" blocked && return; fi
    echo "== $name starts"
    before=$(processor_seconds "$shell")
    # In a condition, bash would ignore `set -e` throughout the command.
    set +e
    if ((${#wanted[@]} > 0)); then
        (set -e && "${command[@]:-$name}")
    else
        (set -e && "${command[@]:-$name}") >"$output" 2>&1
    fi
    (($? == 0)) || result=FAILED
    set -e
    # The lock keeps the output of two lanes apart.
    { flock 9 && printf '\n== %s %s\n' "$name" "$result" && if [ -e "$output" ]; then cat "$output"; fi; } 9>"$scratch/lock"
    end_part "$name" "$result" $((SECONDS - from)) $(($(processor_seconds "$shell") - before))
}

# A part of the ordinary run. The full run has made that run before its own lanes start.
part() { # part NAME [COMMAND...]
    if ! $is_full || ((${#wanted[@]} > 0)); then run_part "$@"; else end_part "$1" unwanted; fi
}

# A part that runs only in `.ci/run full`, or if it is named.
full_part() { # full_part NAME [COMMAND...]
    if $is_full || ((${#wanted[@]} > 0)); then run_part "$@"; else end_part "$1" unwanted; fi
}

# The end of a failed part's output. Cargo goes on after a failed test, so the reports of such tests are picked out of the whole output.
print_failure() { # print_failure PART
    local output=$scratch/output/$1 reports
    if [ ! -e "$output" ]; then return; fi
    reports=$(sed -n '/^failures:$/,/^test result: /p' "$output" | grep -vE '^ +([0-9]+:|at) ' || true)
    if [ -n "$reports" ]; then tail -n 100 <<<"$reports"; else tail -n 100 "$output"; fi
}

# Waits for all lanes, and prints the end of each failed part's output and the table of minutes. Fails if a part or a lane has failed.
finish_lanes() {
    local process name table code=0
    for process in "${lanes[@]}"; do wait "$process" || code=1; done
    if ((code != 0)); then echo "a lane has failed between two parts" >&2; fi
    for name in "${wanted[@]}"; do
        if [ ! -e "$scratch/results/$name" ]; then
            echo "there is no part $name; there are: $(ls "$scratch/results" | xargs)" >&2
            code=2
        fi
    done
    for name in $(cd "$scratch/results" && grep -l FAILED -- *); do
        printf '\n== %s FAILED\n' "$name"
        print_failure "$name"
        code=1
    done
    for table in $(compgen -G "$scratch/table-*"); do
        printf '\n== %s; minutes elapsed, of a processor, and since the start\n' "${table##*/table-}"
        cat "$table"
    done
    cat "$scratch/remarks" 2>/dev/null || true
    printf '\n%-16s %s\n' all "$(minutes $((SECONDS - started)))"
    return "$code"
}
