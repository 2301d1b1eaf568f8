//! Runs the real Raft group, with its proposer, reads, network code and membership, on simulated machines. Clients read
//! and write while machines lose power, disks and connections, or have wrong clocks. The seed determines the whole run.
//!
//! ```text
//! snakepit-simulation [--seeds N] [--from SEED] [--repeat] [--bugs]
//! ```
//!
//! With `--repeat`, each seed runs twice and must give the same result. With `--bugs`, the known bugs are enabled one
//! after another, and the simulation must find each of them within `N` seeds.

mod checks;
mod clients;
mod faults;
mod members;
mod network;
mod restore;
mod transfers;
mod world;

use std::cell::RefCell;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use openraft_rt::AsyncRuntime as _;
use snakepit_raft::simulation::{Bug, Runtime, plant, set_network};
use tokio::runtime::RngSeed;

use crate::world::Report;

struct Options {
    seeds: u64,
    from: u64,
    repeat: bool,
    bugs: bool,
}

const BUGS: [Bug; 18] = [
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
];

fn options() -> Result<Options, String> {
    let mut options = Options {
        seeds: 10,
        from: 1,
        repeat: false,
        bugs: false,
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
            "--bugs" => options.bugs = true,
            other => {
                return Err(format!(
                    "unknown option {other}; hint: --seeds N, --from SEED, --repeat, --bugs"
                ));
            }
        }
    }
    Ok(options)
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

fn simulate(seed: u64) -> Result<Report, String> {
    let tokio = tokio::runtime::Builder::new_current_thread()
        .rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()))
        .build()
        .map_err(|error| error.to_string())?;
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
    let work = || {
        while let Some(bug) = BUGS.get(next.fetch_add(1, Ordering::Relaxed) as usize) {
            plant(Some(*bug));
            let mut seeds = options.from..options.from + options.seeds;
            match seeds.find_map(|seed| Some((seed, run(seed).err()?))) {
                Some((seed, violation)) => {
                    let violation = violation.lines().next().unwrap_or_default().to_owned();
                    println!("{bug:?}: found with seed {seed}: {violation}");
                }
                None => {
                    println!("{bug:?}: not found");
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
    println!("simulation: {} known bugs, {missed} not found", BUGS.len());
    ExitCode::from(u8::from(missed > 0))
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
    if options.bugs {
        return find_bugs(&options);
    }
    let start = Instant::now();
    let (next, failed) = (AtomicU64::new(options.from), AtomicU64::new(0));
    let (operations, faults) = (AtomicU64::new(0), AtomicU64::new(0));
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
        "simulation: {} seeds, {} operations, {} faults, {failed} failed, {:.0} s",
        options.seeds,
        operations.into_inner(),
        faults.into_inner(),
        start.elapsed().as_secs_f64()
    );
    ExitCode::from(u8::from(failed > 0))
}
