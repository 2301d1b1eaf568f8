# shellcheck shell=bash
# How much work this machine, or this container, can run in parallel.

# cgroup_values CONTROLLER FILE: the file's content in this process's cgroup and its parents. For cgroup v2, CONTROLLER is empty.
cgroup_values() {
    local path
    path=$(sed -nE "s/^[0-9]+:([^:]*,)?$1(,[^:]*)?://p" /proc/self/cgroup 2>/dev/null || true)
    while true; do
        cat "/sys/fs/cgroup/$1$path/$2" 2>/dev/null || true
        [[ $path == */* ]] || break
        path=${path%/*}
    done
}

# parallel_jobs MIB: how many jobs that each need a core and this much memory fit at once; at least one.
parallel_jobs() {
    {
        # nproc would obey these variables.
        env -u OMP_NUM_THREADS -u OMP_THREAD_LIMIT nproc
        { cgroup_values '' cpu.max; paste <(cgroup_values cpu cpu.cfs_quota_us) <(cgroup_values cpu cpu.cfs_period_us); } |
            awk '/^[0-9]/ { print $1 / $2 + 0.5 }'
        { cgroup_values '' memory.max; cgroup_values memory memory.limit_in_bytes; } |
            awk -v each="$1" '/^[0-9]/ { print $1 / 1048576 / each }'
        awk -v each="$1" '/^MemAvailable:/ { print $2 / 1024 / each }' /proc/meminfo
    } | awk 'NR == 1 || $1 < least { least = $1 } END { print (least < 1 ? 1 : int(least)) }'
}

# The largest crates need almost 2 GB each.
CARGO_BUILD_JOBS=${CARGO_BUILD_JOBS:-$(parallel_jobs 1800)}
export CARGO_BUILD_JOBS
