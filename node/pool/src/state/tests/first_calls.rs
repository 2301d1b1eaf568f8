//! Which tools may leave their sessions' preferred workers.

use super::*;

const QUICK_US: u64 = 100;
const SLOW_US: u64 = 50_000;

/// One worker with the atomic tool `add`, and the plain tool `echo`.
fn bench() -> Bench {
    let (mut bench, mut hello) = (Bench::new(0, 0, 0), hello(1, 1, &["add", "echo"]));
    hello.tools[0].atomic = true;
    bench.join(1, hello);
    bench
}

/// Calls a tool once in each of these sessions. Returns whether it then needs no affinity.
fn run(bench: &mut Bench, tool: &str, sessions: std::ops::Range<u32>, duration_us: u64) -> bool {
    for session in sessions {
        let mut call = call(tool);
        (call.request.session_id, call.atomic) = (format!("s{session}"), true);
        let (key, _answer, _) = bench.admit(call, Affinity::Hint);
        assert_eq!(bench.next_calls(1), Some(vec![key]));
        bench.send_result(1, key, duration_us, None);
    }
    bench.state.needs_no_affinity(tool)
}

#[test]
fn only_an_atomic_tool_needs_no_affinity_and_only_while_it_is_quick() {
    let mut bench = bench();
    assert!(!run(&mut bench, "echo", 50..100, QUICK_US));
    assert!(run(&mut bench, "add", 0..50, QUICK_US));
    assert!(!run(&mut bench, "add", 0..1, SLOW_US));
    assert!(run(&mut bench, "add", 0..50, QUICK_US));
}

#[test]
fn a_tool_that_is_quick_only_with_a_warm_cache_keeps_its_worker() {
    let mut bench = bench();
    run(&mut bench, "add", 0..50, SLOW_US);
    for _ in 0..5 {
        assert!(!run(&mut bench, "add", 0..50, QUICK_US));
    }
    assert!(bench.state.quick_wait("add", bench.now).is_some());
    // Only new sessions can show that the cache no longer matters.
    assert!(run(&mut bench, "add", 50..100, QUICK_US));
}

#[test]
fn another_tool_may_have_warmed_the_cache() {
    let mut bench = bench();
    run(&mut bench, "echo", 0..50, SLOW_US);
    assert!(!run(&mut bench, "add", 0..50, QUICK_US));
}

#[test]
fn an_explicit_hint_is_obeyed() {
    let mut bench = bench();
    let explicit: PoolSettings = toml::from_str("affinity = 'hint'").unwrap();
    bench.change_settings(|settings| settings.affinity = explicit.affinity);
    assert!(!run(&mut bench, "add", 0..50, QUICK_US));
}
