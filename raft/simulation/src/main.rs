//! Runs the real Raft group, with its proposer, reads, network code and membership, on simulated machines. Clients read
//! and write while machines lose power, disks and connections, or have wrong clocks. Some runs also have jobs, and frozen
//! machines. The seed determines the whole run.
//!
//! ```text
//! snakepit-simulation [--seeds N] [--from SEED] [--repeat] [--bugs | --bug NAME]
//! ```
//!
//! With `--repeat`, each seed runs twice and must give the same result. With `--bugs`, the known bugs are enabled one
//! after another, and the simulation must find each of them within `N` seeds. A bug counts as found only if the
//! same seed passes without it. `--bug` does this for one of them.

// The output is the result of this program.
#![allow(clippy::print_stdout, clippy::print_stderr)]

mod checks;
mod clients;
mod faults;
mod jobs;
mod members;
mod network;
mod restore;
mod suspicions;
mod transfers;
mod world;

use std::cell::RefCell;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use openraft_rt::AsyncRuntime as _;
use simulated_raft::simulation::{Bug, Runtime, plant, set_network};

use crate::world::Report;

struct Options {
    seeds: u64,
    from: u64,
    repeat: bool,
    /// The known bugs to find.
    bugs: Vec<Bug>,
}

const BUGS: [Bug; 20] = [
    Bug::ReadWithoutBarrier,
    Bug::ForgetRequests,
    Bug::ForgetEnds,
    Bug::DenyUnknown,
    Bug::RestoreLeader,
    Bug::TrustWallClock,
    Bug::AnyDirectory,
    Bug::AcknowledgeEarly,
    Bug::ForgetVote,
    Bug::LoseSynced,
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
        bugs: Vec::new(),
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
            "--repeat" => options.repeat = true,
            "--bugs" => options.bugs = [&BUGS[..], &JOB_BUGS].concat(),
            "--bug" => options
                .bugs
                .push(bug_named(&arguments.next().unwrap_or_default())?),
            other => {
                return Err(format!(
                    "unknown option {other}; hint: --seeds N, --from SEED, --repeat, --bugs, --bug NAME"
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
fn run(seed: u64) -> Result<Report, String> {
    let report = simulate(seed);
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

fn simulate(seed: u64) -> Result<Report, String> {
    let tokio = seeded_tokio(seed)?;
    // tokio's runtime executes no tasks. It only seeds tokio's random numbers on this thread. Without `unconstrained`,
    // tokio's channels would soon wait for tokio's scheduler.
    let simulated = async {
        let mut runtime = Runtime::with_seed(seed);
        let report = runtime.block_on(world::run(seed));
        set_network(None);
        report
    };
    tokio.block_on(tokio::task::unconstrained(simulated))
}

/// Enable one known bug after another, and check that the simulation finds it.
fn find_bugs(options: &Options) -> ExitCode {
    let missed = AtomicU64::new(0);
    let next = AtomicU64::new(0);
    let bugs = &options.bugs;
    let work = || {
        while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed) as usize) {
            let seeds = options.from..options.from + options.seeds;
            let seeds = seeds.filter(|seed| jobs::is_in_seed(*seed) || !JOB_BUGS.contains(bug));
            let with_bug = |seed, is_planted: bool| {
                plant(is_planted.then_some(*bug));
                run(seed).map(drop)
            };
            match search(seeds, with_bug) {
                Ok(finding) => println!("{bug:?}: {finding}"),
                Err(reason) => {
                    println!("{bug:?}: {reason}");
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
    ExitCode::from(u8::from(missed > 0))
}

/// Search for a seed that fails because of a bug. `run` takes a seed, and whether the bug is enabled.
fn search(
    mut seeds: impl Iterator<Item = u64>,
    run: impl Fn(u64, bool) -> Result<(), String>,
) -> Result<String, String> {
    let failure = seeds.find_map(|seed| Some((seed, run(seed, true).err()?)));
    let (seed, violation) = failure.ok_or("not found")?;
    run(seed, false).map_err(|fault| format!("seed {seed} also fails without the bug: {fault}"))?;
    let violation = violation.lines().next().unwrap_or_default();
    Ok(format!("found with seed {seed}: {violation}"))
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
            let mut result = run(seed);
            if options.repeat && result.is_ok() && run(seed) != result {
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
        assert_eq!(found.unwrap(), "found with seed 3: lost");
        let real_fault = search_in(|seed, _| seed == 3).unwrap_err();
        assert_eq!(real_fault, "seed 3 also fails without the bug: lost");
        assert_eq!(search_in(|_, _| false).unwrap_err(), "not found");
    }
}
