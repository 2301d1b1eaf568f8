//! Starts jobs, and finds those whose node is lost.
//!
//! The leader only suggests jobs, a node claims them, and the state machine decides. So a wrong or old suggestion costs
//! time, but never safety.
//!
//! | Module | Runs on | Content |
//! |---|---|---|
//! | `admission`, `tuning` | | Whether a job may start, and the constants |
//! | `finder`, `queues`, `cursor`, `rotation` | The leader | Answers requests for jobs, and chooses whose turn it is |
//! | `lane` | The leader | Reserves suggested jobs, and passes declined ones on to other pools and versions |
//! | `sweeper` | The leader | Wakes jobs whose time has come, and gives up the attempts of silent nodes |
//! | `runner` | Each node | Asks for as many jobs as its pools can run |
//! | `window` | Each node | Measures how many jobs a pool keeps up with |
//! | `eager` | Each node | Claims a job in the log entry that submits it |
//! | `attempt` | Each node | Claims one job, runs it, and ends it |
//! | `liveness` | Each node | Tells the leader that the attempts still run, and ends those of an earlier process |
//! | `workers`, `consensus`, `commands` | | What the scheduler needs from the daemon and from the group, and what it proposes |

pub(crate) mod admission;
mod attempt;
mod commands;
mod consensus;
mod cursor;
mod eager;
mod finder;
mod lane;
mod liveness;
mod queues;
mod rotation;
pub(crate) mod runner;
mod sweeper;
mod tuning;
mod window;
pub(crate) mod workers;
