//! Starts jobs, and finds those whose node is lost.
//!
//! The leader only suggests jobs, a node claims them, and the state machine decides. So a wrong or old suggestion costs
//! time, but never safety.
//!
//! | Module | Runs on | Content |
//! |---|---|---|
//! | `index` | Each node | What the node remembers of the rows of jobs, so that it need not search them |
//! | `finder`, `queues` | The leader | Answers requests for jobs, and chooses them fairly |
//! | `sweeper` | The leader | Wakes jobs whose time has come, and gives up the attempts of silent nodes |
//! | `runner` | Each node | Asks for as many jobs as its pools can run |
//! | `attempt` | Each node | Claims one job, runs it, and ends it |
//! | `liveness` | Each node | Tells the leader that the attempts still run, and ends those of an earlier process |
//! | `workers`, `leader`, `commands` | | What the runner needs from the daemon and from the leader, and what it proposes |

mod attempt;
mod commands;
pub(crate) mod finder;
pub(crate) mod index;
pub(crate) mod leader;
mod liveness;
mod queues;
pub(crate) mod runner;
mod sweeper;
pub(crate) mod workers;

/// The room of one slot. A job takes all of it, unless it is quick: then it takes one share for each millisecond.
const SLOT_SHARES: u32 = 32;
