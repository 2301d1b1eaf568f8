//! Runs the real Raft group, with its proposer, reads, network code and membership, on simulated machines. Clients read
//! and write while machines lose power, disks and connections, or have wrong clocks. Some runs also have jobs, and frozen
//! machines. The seed determines the whole run.
//!
//! ```text
//! snakepit-simulation [--seeds N] [--from SEED] [--repeat] [--liveness] [--scheduling | --cron | --bugs | --bug NAME] [--passed N]
//! ```
//!
//! With `--scheduling`, the machines have no faults, but their tools do: see `scheduling`. With `--liveness`, each seed
//! ends after its first, lasting fault: see `liveness`. With `--cron`, declared schedules run: see `schedules`.
//!
//! With `--repeat`, each seed runs twice and must give the same result. With `--bugs`, the known bugs are enabled one
//! after another, and the simulation must find each of them within `N` seeds. A bug counts as found only if the
//! same seed passes without it. `--bug` does this for one of them. With `--passed`, seeds 1 to `N` are not run without
//! a bug, because a separate run has checked them.
//!
//! The search for a bug starts with the seed that `bug_seeds.txt` lists for it. A stale entry only costs time. With
//! `SNAKEPIT_RECORD=1`, the search updates the file.

// The output is the result of this program.
#![allow(clippy::print_stdout, clippy::print_stderr)]

mod checks;
mod clients;
mod faults;
mod health;
mod jobs;
mod liveness;
mod members;
mod network;
mod restore;
mod schedules;
mod scheduling;
mod suspicions;
mod transfers;
mod world;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use openraft::AsyncRuntime as _;
use simulated_raft::simulation::{Bug, Runtime, plant, set_network};

use crate::world::Report;

struct Options {
    seeds: u64,
    from: u64,
    repeat: bool,
    scheduling: bool,
    liveness: bool,
    cron: bool,
    /// The known bugs to find.
    bugs: Vec<Bug>,
    /// Seeds from 1 to this one are known to pass without a bug.
    passed: u64,
}

/// One line for each known bug: its name, and the seed that last found it.
const BUG_SEEDS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/bug_seeds.txt");

const BUGS: [Bug; 23] = [
    Bug::ReadWithoutBarrier,
    Bug::ForgetRequests,
    Bug::ForgetEnds,
    Bug::DenyUnknown,
    Bug::TrustWallClock,
    Bug::AnyDirectory,
    Bug::AcknowledgeEarly,
    Bug::ForgetVote,
    Bug::LoseSynced,
    Bug::IgnoreShortenedLog,
    Bug::CountOutages,
    Bug::CountLostMajorities,
    Bug::RefuseLargeMessages,
    Bug::RefuseTogether,
    Bug::IgnoreLogSize,
    Bug::IgnoreSeen,
    Bug::IgnoreMajority,
    Bug::StopEarly,
    Bug::IgnoreLease,
    Bug::ReadWithoutPromises,
    Bug::ExpectNearbyNodes,
    Bug::IgnoreStalledDisks,
    Bug::IgnoreStalledCommits,
];

/// Only runs with jobs can find these.
const JOB_BUGS: [Bug; 8] = [
    Bug::NoFence,
    Bug::RunBeforeClaim,
    Bug::ClaimWithoutPosition,
    Bug::KeepRunningWhenCutOff,
    Bug::CountFromAnswer,
    Bug::GiveUpInOldTerm,
    Bug::ForgetAttemptsAfterRestart,
    Bug::EndApartFromCommit,
];

fn options() -> Result<Options, String> {
    let mut options = Options {
        seeds: 10,
        from: 1,
        repeat: false,
        scheduling: false,
        liveness: false,
        cron: false,
        bugs: Vec::new(),
        passed: 0,
    };
    let mut arguments = std::env::args().skip(1);
    while let Some(argument) = arguments.next() {
        let mut number = || {
            let value = arguments.next().unwrap_or_default();
            value
                .parse()
                .map_err(|_| format!("{argument} needs a number"))
        };
        match argument.as_str() {
            "--seeds" => options.seeds = number()?,
            "--from" => options.from = number()?,
            "--passed" => options.passed = number()?,
            "--repeat" => options.repeat = true,
            "--scheduling" => options.scheduling = true,
            "--liveness" => options.liveness = true,
            "--cron" => options.cron = true,
            "--bugs" => options.bugs = [&BUGS[..], &JOB_BUGS].concat(),
            "--bug" => options
                .bugs
                .push(bug_named(&arguments.next().unwrap_or_default())?),
            other => {
                return Err(format!(
                    "unknown option {other}; hint: --seeds N, --from SEED, --repeat, --liveness, --scheduling, --cron, --bugs, --bug NAME, --passed N"
                ));
            }
        }
    }
    Ok(options)
}

fn bug_named(name: &str) -> Result<Bug, String> {
    let mut bugs = BUGS.into_iter().chain(JOB_BUGS);
    bugs.find(|bug| format!("{bug:?}") == name)
        .ok_or_else(|| format!("there is no known bug {name:?}; hint: see raft/group/src/bugs.rs"))
}

thread_local! {
    /// The first panic of a run. It is recorded here because tasks catch panics.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Run one seed.
fn run(seed: u64, options: &Options) -> Result<Report, String> {
    let report = simulate(seed, options);
    match PANIC.take() {
        Some(panic) => Err(panic),
        None => report,
    }
}

#[cfg(tokio_unstable)]
fn seeded_tokio(seed: u64) -> Result<tokio::runtime::Runtime, String> {
    tokio::runtime::Builder::new_current_thread()
        .rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()))
        .build()
        .map_err(|error| error.to_string())
}

#[cfg(not(tokio_unstable))]
fn seeded_tokio(_: u64) -> Result<tokio::runtime::Runtime, String> {
    Err("tokio cannot be seeded; hint: unset RUSTFLAGS, or add `--cfg tokio_unstable`".to_owned())
}

fn simulate(seed: u64, options: &Options) -> Result<Report, String> {
    let tokio = seeded_tokio(seed)?;
    // tokio's runtime executes no tasks. It only seeds tokio's random numbers on this thread. Without `unconstrained`,
    // tokio's channels would soon wait for tokio's scheduler.
    let simulated = async {
        let mut runtime = Runtime::with_seed(seed);
        let report = match options.scheduling {
            true => runtime.block_on(scheduling::run(seed)),
            false if options.cron => runtime.block_on(schedules::run(seed)),
            false if options.liveness => runtime.block_on(world::run_liveness(seed)),
            false => runtime.block_on(world::run(seed)),
        };
        set_network(None);
        report
    };
    tokio.block_on(tokio::task::unconstrained(simulated))
}

/// Enable one known bug after another, and check that the simulation finds it.
fn find_bugs(options: &Options) -> ExitCode {
    let recorded = parse_seeds(&std::fs::read_to_string(BUG_SEEDS).unwrap_or_default());
    let found = Mutex::new(BTreeMap::new());
    let [next, missed] = [0; 2].map(AtomicU64::new);
    let bugs = &options.bugs;
    let work = || {
        while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed) as usize) {
            let name = format!("{bug:?}");
            let seeds = options.from..options.from + options.seeds;
            let seeds = starting_with(recorded.get(&name).copied(), seeds);
            let seeds = seeds.filter(|seed| jobs::is_in_seed(*seed) || !JOB_BUGS.contains(bug));
            let with_bug = |seed, is_planted: bool| {
                if !is_planted && (1..=options.passed).contains(&seed) {
                    return Ok(());
                }
                plant(is_planted.then_some(*bug));
                run(seed, options).map(drop)
            };
            match search(seeds, with_bug) {
                Ok((seed, violation)) => {
                    println!("{name}: found with seed {seed}: {violation}");
                    let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
                    found.insert(name, seed);
                }
                Err(reason) => {
                    println!("{name}: {reason}");
                    missed.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads() {
            scope.spawn(work);
        }
    });
    let missed = missed.into_inner();
    println!("simulation: {} known bugs, {missed} not found", bugs.len());
    let found = found.into_inner().unwrap_or_else(PoisonError::into_inner);
    if let Err(error) = record_seeds(recorded, found) {
        eprintln!("error: cannot write {BUG_SEEDS}: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::from(u8::from(missed > 0))
}

fn parse_seeds(text: &str) -> BTreeMap<String, u64> {
    let entries = text.lines().filter_map(|line| {
        let (name, seed) = line.split_once(' ')?;
        Some((name.to_owned(), seed.parse().ok()?))
    });
    entries.collect()
}

/// With `SNAKEPIT_RECORD=1`, save the seeds that have found bugs. Otherwise, report how many recorded ones are stale.
fn record_seeds(
    mut recorded: BTreeMap<String, u64>,
    mut found: BTreeMap<String, u64>,
) -> std::io::Result<()> {
    found.retain(|name, seed| recorded.get(name) != Some(&*seed));
    if std::env::var_os("SNAKEPIT_RECORD").is_some_and(|value| value == "1") {
        recorded.append(&mut found);
        let lines = recorded.iter().map(|(name, seed)| format!("{name} {seed}"));
        return std::fs::write(BUG_SEEDS, lines.collect::<Vec<_>>().join("\n") + "\n");
    }
    if !found.is_empty() {
        let stale = found.len();
        println!(
            "{stale} bugs needed a search; hint: run with SNAKEPIT_RECORD=1 to save their seeds"
        );
    }
    Ok(())
}

/// The seeds in order, but starting with `first` if it is one of them.
fn starting_with(first: Option<u64>, seeds: Range<u64>) -> impl Iterator<Item = u64> {
    let first = first.filter(|seed| seeds.contains(seed));
    let others = seeds.filter(move |seed| Some(*seed) != first);
    first.into_iter().chain(others)
}

/// Search for a seed that fails because of a bug, and return it with the violation. `run` takes a seed, and whether the
/// bug is enabled.
fn search(
    mut seeds: impl Iterator<Item = u64>,
    run: impl Fn(u64, bool) -> Result<(), String>,
) -> Result<(u64, String), String> {
    let failure = seeds.find_map(|seed| Some((seed, run(seed, true).err()?)));
    let (seed, violation) = failure.ok_or("not found")?;
    run(seed, false).map_err(|fault| format!("seed {seed} also fails without the bug: {fault}"))?;
    let violation = violation.lines().next().unwrap_or_default();
    Ok((seed, violation.to_owned()))
}

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, Into::into)
}

fn main() -> ExitCode {
    let options = match options() {
        Ok(options) => options,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::from(2);
        }
    };
    std::panic::set_hook(Box::new(|panic| {
        PANIC.with_borrow_mut(|first| {
            first.get_or_insert_with(|| panic.to_string());
        });
    }));
    if !options.bugs.is_empty() {
        return find_bugs(&options);
    }
    let start = Instant::now();
    let (next, failed) = (AtomicU64::new(options.from), AtomicU64::new(0));
    let [operations, jobs, faults] = [0; 3].map(AtomicU64::new);
    let end = options.from + options.seeds;
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return;
            }
            let mut result = run(seed, &options);
            if options.repeat && result.is_ok() && run(seed, &options) != result {
                result = Err("the second run differs from the first".to_owned());
            }
            match result {
                Ok(report) => {
                    operations.fetch_add(report.operations, Ordering::Relaxed);
                    jobs.fetch_add(report.jobs, Ordering::Relaxed);
                    faults.fetch_add(report.faults, Ordering::Relaxed);
                }
                Err(violation) => {
                    failed.fetch_add(1, Ordering::Relaxed);
                    eprintln!("seed {seed}: {violation}");
                }
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads() {
            scope.spawn(work);
        }
    });
    let failed = failed.into_inner();
    println!(
        "simulation: {} seeds, {} operations, {} jobs, {} faults, {failed} failed, {:.0} s",
        options.seeds,
        operations.into_inner(),
        jobs.into_inner(),
        faults.into_inner(),
        start.elapsed().as_secs_f64()
    );
    ExitCode::from(u8::from(failed > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_is_found_only_if_its_seed_passes_without_it() {
        let search_in = |fails: fn(u64, bool) -> bool| {
            search(1..10, |seed, is_planted| match fails(seed, is_planted) {
                true => Err("lost".to_owned()),
                false => Ok(()),
            })
        };
        let found = search_in(|seed, is_planted| seed == 3 && is_planted);
        assert_eq!(found.unwrap(), (3, "lost".to_owned()));
        let real_fault = search_in(|seed, _| seed == 3).unwrap_err();
        assert_eq!(real_fault, "seed 3 also fails without the bug: lost");
        assert_eq!(search_in(|_, _| false).unwrap_err(), "not found");
    }

    #[test]
    fn the_recorded_seed_is_tried_first_and_no_seed_is_left_out() {
        let recorded = parse_seeds("ForgetVote 3\nNoFence 400\n");
        let order = |name: &str| starting_with(recorded.get(name).copied(), 1..5);
        assert!(order("ForgetVote").eq([3, 1, 2, 4]));
        assert!(order("NoFence").eq(1..5));
        assert!(order("StopEarly").eq(1..5));
    }
}
