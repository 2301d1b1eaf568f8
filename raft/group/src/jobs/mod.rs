//! Starts jobs, and finds those whose node is lost.
//!
//! The leader only suggests jobs, a node claims them, and the state machine decides. So a wrong or old suggestion costs
//! time, but never safety.
//!
//! | Module | Runs on | Content |
//! |---|---|---|
//! | `sweeper` | The leader | Wakes jobs whose time has come, and gives up the attempts of silent nodes |
//! | `runner` | Each node | Asks for as many jobs as its pools can run |
//! | `requests`, `pacer`, `load` | Each node | How many jobs of each tool it asks for |
//! | `eager` | Each node | Claims a job in the log entry that submits it |
//! | `attempt` | Each node | Claims one job, runs it, and ends it |
//! | `liveness` | Each node | Tells the leader that the attempts still run, and ends those of an earlier process |
//! | `workers`, `commands` | | What the runner needs from the daemon, and what it proposes |

mod attempt;
mod commands;
mod consensus;
mod eager;
mod finder;
mod liveness;
mod load;
mod pacer;
mod queues;
mod requests;
mod rotation;
pub(crate) mod runner;
mod sweeper;
pub(crate) mod workers;
